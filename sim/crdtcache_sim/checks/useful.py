"""Checks of a full cache: I20 to I22, E9 and F8. An empty cache passes all checks of safety."""

from collections.abc import Iterator, Sized

from crdtcache.core.clock import COUNTER_BITS, NEVER, STEP, stamp_ms
from crdtcache.core.entry import AS_OF, EXPIRES, GHOST, LIVE, STAMP, STATE, TOUCH, VALUE, Key
from crdtcache.core.events import Change
from crdtcache.core.order import LOAD
from crdtcache.core.replica import Replica
from crdtcache.testing.engine.clocks import EPOCH_MS
from crdtcache.testing.engine.timeline import MS, SECOND
from crdtcache_sim.checks import losses
from crdtcache_sim.checks.base import Check, Watched, text_of
from crdtcache_sim.checks.exemptions import restored_apart_ms
from crdtcache_sim.checks.history import overlaps
from crdtcache_sim.checks.losses import is_unrecorded
from crdtcache_sim.engine.adapter import SimNode

__all__ = ["Flat", "KeptInUse", "NoOlderWrite", "Outgrown", "Refetched"]

_FILLED = 2 * SECOND  # after its start, a process that is caught up has the values that its peers use


class KeptInUse(Check):
    """I20: a value that a living node keeps reading is not lost by eviction, a round, a deploy or a heal.

    It judges the operation "use". Plans have it for keys that are written once, before any fault, and never removed.
    Reads with more writes between them than the node has room for do not count (`SteadyReads`).
    """

    name = "I20"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._readers: dict[Key, dict[int, int]] = {}  # key -> node -> the process that has found it there
        self._restored_apart_ms = restored_apart_ms(world.plan)

    def used(self, node: SimNode, key: Key, *, found: bool) -> None:
        """Check that a process finds what it found before, and a new one what all others use."""
        readers = self._readers.setdefault(key, {})
        if found:
            readers[node.index] = node.process
        elif readers and self._is_forgotten_apart(key):
            return
        elif readers.get(node.index) == node.process:
            raise self.fail("has lost a value that it keeps reading", node=node.index, key=key)
        elif len(readers) == len(self.world.nodes) and self.world.now - node.started_at > _FILLED:
            assert node.replica is not None
            if node.replica.report.stats()["links_up"] and node.replica.report.caught_up():
                raise self.fail("was filled without a value that all others keep reading", node=node.index, key=key)

    def _is_forgotten_apart(self, key: Key) -> bool:
        """F4 retains nothing for unknown members: a side that has restarted from its disks may forget their keys."""
        world, write = self.world, self.world.oracle.winner(str(key))
        is_forgotten = write is not None and write.version in world.oracle.given_away
        return is_forgotten and self._restored_apart_ms <= world.now / MS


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
            kept = values + len(replica.map.counters.registers) + self._retained(replica)
            if most is not None and table.budget.sizes[GHOST] > most + 500 * kept:
                raise self.fail(f"ghosts take {table.budget.sizes[GHOST]} bytes, the limit is {most}", node=node.index)

    def _retained(self, replica: Replica) -> int:
        """F4: the ghosts from before a machine left in a cut, which others take for an absence of up to `gc_hold`."""
        world, faults = self.world, self.world.plan.faults
        cuts = [(fault.start_ms, fault.end_ms) for fault in faults if fault.kind == "cut"]
        left_ms = max((f.start_ms for f in faults if f.kind == "leave" and overlaps(cuts, f.start_ms)), default=0)
        if left_ms + world.tuning.gc_hold_ms < world.now // MS:
            return 0
        entries = replica.table.entries.values()
        return sum(entry[STATE] == GHOST and stamp_ms(entry[TOUCH]) < EPOCH_MS + left_ms for entry in entries)


class Outgrown(Check):
    """F8: beside a much larger member, a replica is beyond its limit only while it names one to follow."""

    name = "F8"

    def final(self) -> None:
        """Compare what each replica says with the limits of the members that it is linked to."""
        replicas = [(node, node.replica) for node in self.world.nodes if isinstance(node.replica, Replica)]
        limited = [each.replica for each in self.world.nodes if each.replica]
        for node, replica in replicas:
            most, said = replica.table.budget.max_bytes, replica.report.outgrown()
            linked = [peer.origin for peer in replica.report.peers() if peer.connected]
            others = [other for other in limited if other.origin in linked and most is not None]
            larger = [
                other.profile.advertise for other in others if (other.table.budget.max_bytes or NEVER) > 2 * (most or 0)
            ]
            if said is not None and said not in larger:
                raise self.fail(f"would follow {said}, which is not much larger", node=node.index)
            if said is None and larger and replica.table.budget.crowded() and not replica.map.expired_entries.overdue:
                raise self.fail(
                    f"has {replica.table.budget.bytes} of {most} bytes, and follows no member", node=node.index
                )


def _containers(replica: Replica) -> Iterator[tuple[str, Sized]]:
    """The containers of the map and its table, but for those with a fixed cap."""
    # `watched` has the keys that followers cache, so their limits are its cap.
    stored, capped = replica.map, ("lacking", "missed", "valued", "unsaved", "watched", "_fills")
    parts = (stored.table, stored.journal, stored.tombstones, stored.expired_entries, stored.clears, stored.counters)
    found = {name: each for part in parts for name, each in vars(part).items()} | {"visible": stored.table.keys()}
    return ((name, each) for name, each in found.items() if isinstance(each, dict | list) and name not in capped)


class NoOlderWrite(Check):
    """I22: a process that has forgotten a write early holds no older value of that key afterwards.

    Exceptions: F5 refuses no write from before the start of the process, and such a write lets later ones in. It
    refuses no part of a counter either, and no load that ended more than `load_ms` after the forgotten write (A2).
    """

    name = "I22"
    is_costly = True

    def sample(self) -> None:
        """Compare what each replica has forgotten with what it holds."""
        oracle = self.world.oracle
        for node in self.world.nodes:
            if not isinstance(node.replica, Replica):
                continue
            stored = node.replica.map
            for version, as_of in losses.forgotten(stored).items():
                write = oracle.by_version.get(version)
                entry = stored.table.entries.get(write.key) if write is not None else None
                if write is None or entry is None or entry[STATE] not in (LIVE, GHOST) or entry[AS_OF] >= as_of:
                    continue
                if entry[AS_OF] % STEP == LOAD and entry[STAMP] - as_of > stored.tuning.load_ms() << COUNTER_BITS:
                    continue
                writes = oracle.writes.get(write.key, ())
                if not any(each.version[0] <= stored.horizon.born or oracle.counts(each.version) for each in writes):
                    text = f"holds {text_of(entry[:2])}, and has forgotten the newer {text_of(version)}"
                    raise self.fail(text, node=node.index, key=write.key)


class Refetched(Check):
    """E9: in the end, a node with room holds the values that another one has, but for those that it evicted itself.

    It may also have asked for a value at a moment when no member had it in memory, or still be asking for one after the
    other: with little room, few are asked for at once.
    """

    name = "E9"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._evicted: set[tuple[int, int, Key, int]] = set()
        self._lacking: dict[int, int] = {}  # node -> how many values it had not asked for when all agreed

    def changed(self, node: SimNode, change: Change) -> None:
        """Note what a process evicts."""
        if change.kind == "evicted":
            self._evicted.add((node.index, node.process, change.key, change.entry[STAMP]))

    def converged(self) -> None:
        """Note how far each node has come."""
        self._lacking = {node.index: len(node.replica.map.journal.lacking) for node in self.world.nodes if node.replica}

    def final(self) -> None:
        """Check the full nodes that can communicate."""
        nodes = [self.world.nodes[index] for index in self.world.core]
        full = [(node, node.replica) for node in nodes if node.replica is not None]
        for node, replica in full:
            # A node that does not listen does not tell what it evicts.
            if not replica.table.budget.has_room(0) or not node.machine.listening:
                continue
            if 0 < len(replica.map.journal.lacking) < self._lacking.get(node.index, 0):
                continue
            for key, entry in replica.table.entries.items():
                own = (node.index, node.process, key, entry[STAMP]) in self._evicted or is_unrecorded(key)
                if entry[STATE] != GHOST or own or entry[VALUE].__class__ is tuple or key in replica.map.journal.missed:
                    continue
                if 0 < entry[EXPIRES] <= node.most():
                    continue  # no lookup finds it, and its value is the first to make room (D2)
                for other, holder in full:
                    theirs = holder.table.entries.get(key)
                    if theirs is not None and theirs[:2] == entry[:2] and theirs[STATE] == LIVE:
                        text = f"has room, and lacks a value that n{other.index} has"
                        raise self.fail(text, node=node.index, key=key)
