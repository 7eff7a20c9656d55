"""Lets the judge see a simulated run: a client that keeps reading on each replica, and what the plan excuses."""

from __future__ import annotations

from collections.abc import Hashable

from crdtcache.core.clock import Reading
from crdtcache.core.entry import EXPIRES
from crdtcache.core.members.correction import line_of
from sim.checks.base import Check, Violation, Watched
from sim.checks.excuses import circumstances_of
from sim.checks.history import Span, overlaps
from sim.checks.judge import Judge
from sim.engine.timeline import MS

__all__ = ["Clients"]

_POLLED = 16  # keys that each client reads at each sample


class Clients(Check):
    """J1 to J7: the guarantees as clients see them (`judge`)."""

    name = "J"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._keys = sorted({op.key for op in world.plan.ops if op.kind in ("put", "load", "incr")})
        self._turn = 0
        self._last: dict[tuple[int, str], object] = {}

    def is_off(self) -> bool:
        """While a clock is wrong or a member is away for too long, the order of new writes is not judged."""
        return overlaps([*self.world.wrong_clocks, *self.world.long_absences], self.world.now / MS)

    def sample(self) -> None:
        """Read the next keys on each replica. A result is recorded if it differs from the one before."""
        self._turn = self._turn + _POLLED if self._turn + _POLLED < len(self._keys) else 0
        for node in self.world.nodes:
            plain = node.clock.reading(self.world.now)
            if node.full is None or node.paused or abs(line_of(*plain) - node.full.correction.state[0]) > 1:
                continue  # a read after a jump of the clock would change the run
            reading = Reading(plain.wall_ms + node.full.correction.ms, plain.mono_ns)
            for key in self._keys[self._turn : self._turn + _POLLED]:
                entry = node.full.map.visible(key, reading)
                seen = node.process, entry and entry[:2]
                if self._last.get((node.index, key)) != seen or (entry and 0 < entry[EXPIRES] < reading.wall_ms):
                    self._last[node.index, key] = seen
                    node.record(node.process, "get", key, "", 0, entry)

    def final(self) -> None:
        """Read every key on every replica, and judge the whole history."""
        world = self.world
        for node in (world.nodes[index] for index in world.core):
            for key in self._keys if node.full is not None else ():
                assert node.full is not None
                node.record(node.process, "final", key, "", 0, node.full.operations.entry(key, node.reading()))
        calls = [call for node in world.nodes for call in node.calls]
        lifetimes: dict[Hashable, Span] = {}
        for call in calls:
            first, last = lifetimes.get(call.process, (call.end_ms, call.end_ms))
            lifetimes[call.process] = min(first, call.end_ms), max(last, call.end_ms)
        judge = Judge(calls, circumstances_of(world.plan, lifetimes))
        findings = judge.findings()
        for guarantee, reason in judge.excused:
            world.count(f"excused {guarantee}: {reason}")
        for guarantee, call, text in findings[:1]:
            assert isinstance(call.process, tuple)
            raise Violation(guarantee, text, now=round(call.end_ms * MS), node=call.process[0], key=call.key)
