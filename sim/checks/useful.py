"""Checks that a full cache stays useful and small: I20, I21 and F8. An empty cache passes all checks of safety."""

from __future__ import annotations

from collections.abc import Iterator, Sized

from crdtcache.core.clock import NEVER
from crdtcache.core.entry import GHOST, Key
from crdtcache.core.replica import Replica
from sim.checks.base import Check, Watched
from sim.engine.adapter import SimNode
from sim.engine.timeline import SECOND

__all__ = ["Flat", "KeptInUse", "Outgrown"]

_FILLED = 2 * SECOND  # after its start, a process that is caught up has the values that its peers use


class KeptInUse(Check):
    """I20: a value that a living node keeps reading is not lost by eviction, a round, a deploy or a heal.

    It judges the operation "use". Plans have it for keys that are written once, before any fault, and never removed.
    """

    name = "I20"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._readers: dict[Key, dict[int, int]] = {}  # key -> node -> the process that has found it there

    def used(self, node: SimNode, key: Key, *, found: bool) -> None:
        """Check that a process finds what it found before, and a new one what all others use."""
        readers = self._readers.setdefault(key, {})
        if found:
            readers[node.index] = node.process
        elif readers.get(node.index) == node.process:
            raise self.fail("has lost a value that it keeps reading", node=node.index, key=key)
        elif len(readers) == len(self.world.nodes) and self.world.now - node.started_at > _FILLED:
            assert node.replica is not None
            if node.replica.report.stats()["links_up"] and node.replica.report.caught_up():
                raise self.fail("was filled without a value that all others keep reading", node=node.index, key=key)


class Flat(Check):
    """I21: no container of a replica grows with the number of operations, and the ghosts end within their room."""

    name = "I21"

    def final(self) -> None:
        """Compare the size of each container with the entries, and the ghosts with the limit."""
        replicas = [(node, node.replica) for node in self.world.nodes if isinstance(node.replica, Replica)]
        values = sum(replica.table.budget.live for _, replica in replicas)
        for node, replica in replicas:
            table = replica.table
            if len(table.expiring) > len(table.entries):
                raise self.fail(f"{len(table.expiring)} keys expire, of {len(table.entries)}", node=node.index)
            for name, container in _containers(replica):
                if len(container) > 2 * len(table.entries) + 64:
                    raise self.fail(f"{name} has {len(container)} items for {len(table.entries)}", node=node.index)
            most = table.budget.max_bytes if replica.report.outgrown() is None else None
            # Beside its room, a replica holds the keys of the values that others have in memory, and of counters.
            if most is not None and table.budget.sizes[GHOST] > most + 500 * (
                values + len(replica.map.counters.registers)
            ):
                raise self.fail(f"ghosts take {table.budget.sizes[GHOST]} bytes, the limit is {most}", node=node.index)


class Outgrown(Check):
    """F8: beside a much larger member, a replica is beyond its limit only while it names one to follow."""

    name = "F8"

    def final(self) -> None:
        """Compare what each replica says with the limits of the members that it is linked to."""
        replicas = [(node, node.replica) for node in self.world.nodes if isinstance(node.replica, Replica)]
        for node, replica in replicas:
            most, said = replica.table.budget.max_bytes, replica.report.outgrown()
            linked = [peer.origin for peer in replica.report.peers() if peer.connected]
            others = [other for _, other in replicas if other.origin in linked and most is not None]
            larger = [
                other.profile.advertise for other in others if (other.table.budget.max_bytes or NEVER) > 2 * (most or 0)
            ]
            if said is not None and said not in larger:
                raise self.fail(f"would follow {said}, which is not much larger", node=node.index)
            if said is None and larger and replica.table.budget.crowded() and not replica.map.lapses.overdue:
                raise self.fail(
                    f"has {replica.table.budget.bytes} of {most} bytes, and follows no member", node=node.index
                )


def _containers(replica: Replica) -> Iterator[tuple[str, Sized]]:
    """The containers of the map and its table, but for those with a fixed cap."""
    # `watched` has the keys that followers cache, so their limits are its cap.
    held, capped = replica.map, ("lacking", "missed", "valued", "unsaved", "watched")
    parts = (held.table, held.journal, held.tombstones, held.lapses, held.clears, held.counters)
    found = {name: each for part in parts for name, each in vars(part).items()} | {"shown": held.table.keys()}
    return ((name, each) for name, each in found.items() if isinstance(each, dict | list) and name not in capped)
