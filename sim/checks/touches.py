"""The check of D2 and D3 for restarts and cuts: a member that comes back ends no entry that was touched meanwhile."""

from __future__ import annotations

from itertools import pairwise

from crdtcache.core.clock import stamp_ms
from sim.checks.base import Check, latest_ms, misdated
from sim.checks.history import overlaps
from sim.checks.oracle import Write
from sim.engine.timeline import MS

__all__ = ["Touched"]

_IN_TIME_MS = 1_000  # a touch that is made so long before the expiry reaches all running nodes


class Touched(Check):
    """D3: in the end, an entry is there if a process that still runs has touched it in time.

    Exceptions: a clock was wrong, or a member was away for too long in its life. Crashes alone excuse nothing.
    """

    name = "D3"

    def is_off(self) -> bool:
        """Whether an entry that is touched now is not judged."""
        return misdated(self.world, 0, self.world.now) or overlaps(self.world.long_absences, self.world.now / MS)

    def final(self) -> None:
        """Check the last write of each key on the full nodes."""
        world = self.world
        if any(machine.upgrade_ms or machine.rollback_ms for machine in world.plan.machines):
            return  # release 0.2.0 lets entries die behind a cut
        absences = world.long_absences if any(fault.kind != "crash" for fault in world.plan.faults) else ()
        full = [(node, node.full) for node in world.nodes if node.full is not None]
        origins = [replica.origin for _, replica in full]
        for key, writes in world.oracle.writes.items():
            write = writes[-1]
            if not self._lives(write, origins) or write.version in world.oracle.waived or world.cleared(write.version):
                continue
            if misdated(world, 0, world.now) or overlaps(absences, write.at / MS, world.now / MS):
                continue
            for node, replica in full:
                if replica.operations.entry(key, node.reading()) is None:
                    raise self.fail("lacks an entry that was touched in time", node=node.index, key=key)

    def _lives(self, write: Write, origins: list[int]) -> bool:
        """Whether these processes have touched `write`, each in time, and its last expiry is still to come."""
        leases = sorted(write.leases)
        in_time = all(
            toucher in origins and not 0 < expires < stamp_ms(touch) + _IN_TIME_MS
            for (_, _, expires), (touch, toucher, _) in pairwise(leases)
        )
        return len(leases) > 1 and in_time and not 0 < write.expires_ms() <= latest_ms(self.world)
