"""The checks at every instant, during all faults: I3 to I7, I10, I13 and I17, and the checks of `upkeep`."""

from collections.abc import Iterable
from itertools import permutations
from math import inf

from crdtcache.core.clock import COUNTER_BITS, LONG_AGO_MS, REPEATED, STEP, Reading, stamp_ms
from crdtcache.core.entry import DEAD, EXPIRES, LIVE, STATE, TOUCH, TOUCHER, VALUE, Entry, Key, Order, cleared, order_of
from crdtcache.core.events import Change
from crdtcache.core.order import without_kind
from crdtcache.core.replica import Replica
from crdtcache.testing.engine.timeline import MS
from crdtcache_sim.checks.base import Check, EntryCheck, Watched, expiry_ms, is_awaited, misled, rules_out, text_of
from crdtcache_sim.checks.exemptions import is_isolated
from crdtcache_sim.checks.history import overlaps
from crdtcache_sim.checks.loads import FreshLoads
from crdtcache_sim.checks.losses import is_unrecorded
from crdtcache_sim.checks.oracle import Write
from crdtcache_sim.checks.pruning import Prunes
from crdtcache_sim.checks.regions import REGIONS
from crdtcache_sim.checks.upkeep import UPKEEP
from crdtcache_sim.engine.adapter import SimNode

__all__ = [
    "SAFETY",
    "Acknowledged",
    "Corrected",
    "Covered",
    "Expiry",
    "Monotonic",
    "NoResurrection",
    "NoThinAir",
    "Stamps",
]

Version = tuple[int, int]
Touch = tuple[int, int]  # the stamp and the origin of a touch


class NoResurrection(EntryCheck):
    """I3: no replica that covers a delete shows a value that the delete had seen.

    For a key of which a replica had to drop a tombstone early (`unsafe_gc`), it must hold again at the end of the run.
    The plan may exempt a follower's delete: see `exemptions.delete_holds_until_ms`.
    """

    name = "I3"

    def changed(self, node: SimNode, change: Change) -> None:
        """Check each entry that becomes visible."""
        if change.kind == "set":
            self._check_entry(node, change.key, change.entry)

    def read(self, node: SimNode, key: Key, entry: Entry | None, _: Reading) -> None:
        """Check the result of each get."""
        if entry is not None:
            self._check_entry(node, key, entry)

    def inspect(self, node: SimNode, replica: Replica, keys: Iterable[Key]) -> None:
        """Check each visible entry that is older than a delete of its key."""
        removals = self.world.oracle.removals
        for key in keys:
            deletes = removals.get(str(key))
            entry = replica.table.entries.get(key) if deletes else None
            if deletes and entry and deletes[-1].order > order_of(entry):
                self._check_entry(node, key, entry)  # it passes an entry that is dead or cleared

    def final(self) -> None:
        """Check again, without exceptions."""
        for node in self.world.nodes:
            if node.replica is not None and node.index in self.world.core:
                for key, entry in visible_entries(node.replica):
                    self._check_entry(node, key, entry, at_the_end=True)

    def _check_entry(self, node: SimNode, key: Key, entry: Entry, *, at_the_end: bool = False) -> None:
        removals = self.world.oracle.removals.get(str(key))
        if not removals or node.replica is None or not (at_the_end or self.world.is_intact(key)):
            return
        version = entry[:2]
        for delete in reversed(removals):
            if delete.order < order_of(entry):
                return
            if delete.version in self.world.oracle.waived:
                continue
            if node.replica.map.context.covers(*delete.version) and rules_out(self.world, version, delete):
                stored_now = node.replica.table.entries.get(key)
                if stored_now is None or stored_now[:2] != version or stored_now[STATE] == DEAD:
                    return  # an event from a moment ago, which a later step of the same call has repaired
                if cleared(stored_now, node.replica.map.clears.version_for(key)):
                    return  # the same, by a clear: no lookup finds it, and it is forgotten in steps
                raise self.fail(
                    f"shows {text_of(version)}, which the delete {text_of(delete.version)} had seen, "
                    "and its context covers that delete",
                    node=node.index,
                    key=key,
                )


class Covered(EntryCheck):
    """I6: a covered version is stored, or beaten by a stored entry, or dominated by a removal.

    The removal is covered here. Or a node that knew of it answered GONE, or agreed in a repair, which ignores
    tombstones.
    """

    name = "I6"

    def all_keys(self, replica: Replica) -> Iterable[Key]:  # noqa: ARG002
        """All keys that were written, because the fault may be that a replica lacks one."""
        return self.world.oracle.writes

    def inspect(self, node: SimNode, replica: Replica, keys: Iterable[Key]) -> None:
        """Check that the greatest covered write of each key is stored, unless it was removed."""
        oracle = self.world.oracle
        context = replica.map.context
        for key in keys:
            writes = oracle.writes.get(str(key))
            stored = replica.table.entries.get(key)
            if not writes or (stored is not None and order_of(stored) >= writes[-1].order):
                continue
            covered = next((w for w in reversed(writes) if context.covers(*w.version)), None)
            if covered is None or covered.removal or covered.cleared_by(replica.map.clears.version_for(key)):
                continue
            if covered.version in oracle.waived or (stored is not None and order_of(stored) >= covered.order):
                continue
            if not self._may_be_gone(node, replica, covered, stored):
                holds = text_of(stored[:2]) if stored is not None else "nothing"
                text = f"covers {text_of(covered.version)} but holds {holds}, and nothing has removed it"
                raise self.fail(text, node=node.index, key=key)

    def _may_be_gone(self, node: SimNode, replica: Replica, covered: Write, stored: Entry | None) -> bool:
        """Whether something that the context does not show may have removed a covered write."""
        world, context = self.world, replica.map.context
        writes, latest_ms = world.oracle.writes[covered.key], world.unix_ms + world.skew_ms
        # Two wrong clocks may let it die early anywhere, and so may one that misleads another (see I10).
        lied = node.index in world.rogues or len(world.rogues) > 1 or misled(world)
        above = [w for w in writes + world.oracle.former(covered.key) if w.order > covered.order]
        restored = bool(node.machine.disk) and node.process > 1  # the disk has what the processes before it did
        # An expired entry of its disk may have replaced it, and have made room since (D2).
        expired = any(w.may_expire_by(latest_ms) for w in [covered, *(above if context.uncovered or restored else ())])
        if expired or (lied and any(w.may_expire for w in [covered, *above])):
            return True
        absent = stored is None or any(w.kind == "claim" and w.version == stored[:2] for w in writes)
        succeeded = absent and any(w.version in world.oracle.given_away for w in above)  # then in a round
        if succeeded or (covered.node == node.index and world.is_unshared(covered)):
            return True
        removals = [w.version for w in above if w.removal or w.may_expire or w.version in world.oracle.waived]
        if removals and (restored or (stats := replica.report.stats())["gone"] or stats["sessions"]):
            return True
        if any(self._elsewhere(node, version) for version in removals):
            return True  # a delta told of it; the key is absent there, and dead here
        # D2 may have made it forget a follower's delete. Or a node that was told GONE sent it as dead, and old
        # tombstones are not kept. The version that the delete had removed stays covered.
        if context.uncovered and any(w.removal and not context.frontier.get(w.version[1], 1) for w in above):
            return True  # D7 has uncovered the origin of the delete
        lost = context.uncovered or self._is_old(covered, latest_ms)
        return lost and any(w.removal and w.had_seen(covered.version) for w in writes)

    def _is_old(self, write: Write, now_ms: int) -> bool:
        """Whether a node forgets this write at once when a delta says that it is dead.

        Its own stamp decides. The stamp of the delete may come from a fast clock.
        """
        return stamp_ms(write.version[0]) + self.world.tuning.min_dead_age_ms <= now_ms

    def _elsewhere(self, node: SimNode, version: Version) -> bool:
        others = [other.replica for other in self.world.nodes if other is not node and other.replica is not None]
        return any(other.map.context.covers(*version) for other in others)


class Corrected(Check):
    """I7: a replica has the true time, unless a wrong clock of the plan explains its error (T3, T4)."""

    name = "I7"

    def sample(self) -> None:
        """Check when each machine had a wrong time, and by how much."""
        worst_ms = self.world.wrong_times.worst_ms
        for node in self.world.nodes:
            if node.clock_errors.unexplained:
                at_ms, error_ms = node.clock_errors.unexplained
                text = f"its time was off by {error_ms} ms at {at_ms / 1_000:.3f} s, which no wrong clock explains"
                raise self.fail(text, node=node.index)
            if node.wrong_ms > worst_ms:
                raise self.fail(f"its time was off by {node.wrong_ms} ms, far more than any clock", node=node.index)


class Stamps(Check):
    """I7: stamps increase per origin, above all that was announced. No wrong clock moves an honest replica too far.

    The clock and frontiers of an honest replica are never beyond its wall time (the greatest that it read) +
    `max_drift`. Nothing is promised if three clocks were ahead: others had followed one of them, and entries expired by
    that time. A later increment of such a counter must be newer.
    """

    name = "I7"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._last: dict[int, tuple[int, int]] = {}  # origin -> its greatest stamp, and when that write was made
        self._drift_ms = world.tuning.max_drift_ms
        self._off_ms = inf

    def wrote(self, node: SimNode, write: Write) -> None:
        """Check that a new stamp is above the last one, and above every frontier of its origin on any replica."""
        stamp, origin = write.version
        if write.applied_at and write.version in self.world.oracle.waived:
            return  # a follower has given it up, and later writes have overtaken it
        last, made_at = self._last.get(origin, (0, 0))
        if stamp > last:
            self._last[origin] = stamp, write.at
        elif stamp == last or write.at > made_at or not write.applied_at:  # two upstreams may apply them out of order
            raise self.fail(f"stamp {stamp:x} is not above {last:x}", node=node.index, key=write.key)
        for other in self.world.nodes:
            replica = other.replica
            if replica is not None and other is not node and replica.map.context.frontier.get(origin, 0) >= stamp:
                raise self.fail(
                    f"n{other.index} has accounted for everything of it up to "
                    f"{replica.map.context.frontier[origin]:x}, and it wrote {stamp:x} after that",
                    node=node.index,
                    key=write.key,
                )

    def off_share(self, at_ms: float) -> float:
        """1 from the moment at which three clocks have been ahead."""
        return at_ms >= self._off_ms

    def sample(self) -> None:
        """Check that no clock or frontier of an honest replica is too far ahead."""
        drift, world = self._drift_ms, self.world
        if world.wrong_clocks and sum(node.most() > world.unix_ms + drift for node in world.nodes) > 2:
            self._off_ms = min(self._off_ms, world.now / MS)
        if self._off_ms < inf:
            return
        for node in self.world.nodes:
            replica = node.replica
            if replica is None or node.index in self.world.rogues:
                continue
            limit = node.most() + drift + 2
            frontier = replica.map.context.frontier
            if stamp_ms(max(replica.map.clock.last, *frontier.values(), 0)) <= limit:
                continue
            for origin, stamp in (*frontier.items(), (0, replica.map.clock.last)):
                if stamp_ms(stamp) > limit:
                    raise self.fail(
                        f"{'its clock' if not origin else f'the frontier of {origin:016x}'} is "
                        f"{stamp_ms(stamp) - node.most_ms} ms ahead of its wall clock; the limit is {drift}",
                        node=node.index,
                    )


class Expiry(EntryCheck):
    """I10: a correct clock serves nothing after its expiry + `max_drift`, and no entry dies before its expiry.

    The error of honest clocks is allowed. A wrong clock may hide the entries of its own node early, but those of no
    other node.

    A touch may come too late: the old expiry can end an entry while a replica, or a frame in flight, does not know
    the touch. If two clocks are ahead, a node may have heard only the other one, so entries may die by the time that
    both have reached. One wrong clock can be enough for that, as the older of two replicas can mislead the younger.
    """

    name = "I10"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        tuning = world.tuning
        self._travel = (tuning.max_frame_age_ms + tuning.silent_ms + 1_000) * MS
        self._turn = 0
        self._ahead_ms: set[float] = set()  # the samples at which entries may have died early
        # For entries that all hold: the least expiry that any replica has, since when, and the expiry before it.
        self._known: dict[Version, tuple[Touch, int, Touch]] = {}

    def off_share(self, at_ms: float) -> float:
        """1 while two clocks have been ahead."""
        return at_ms in self._ahead_ms

    def read(self, node: SimNode, key: Key, entry: Entry | None, reading: Reading) -> None:
        """Check that the result of a get has not expired."""
        if entry is None or not entry[EXPIRES] or node.index in self.world.rogues:
            return
        if reading.wall_ms >= entry[EXPIRES]:
            raise self.fail(f"served {reading.wall_ms - entry[EXPIRES]} ms after its expiry", node=node.index, key=key)

    def sample(self) -> None:
        """Note what the replicas know of touches, and inspect all keys."""
        world = self.world
        if expiry_ms(world) > world.unix_ms + world.skew_ms:
            self._ahead_ms.add(world.now / MS)
        self._turn += 1
        if self._turn % 5 == 0:
            self._learn()
        super().sample()

    def inspect(self, node: SimNode, replica: Replica, keys: Iterable[Key]) -> None:
        """Check that each dead entry has expired or was removed."""
        world = self.world
        now_ms = expiry_ms(world)
        clear_version = replica.map.context.clear_version  # covered entries are removed, in steps
        for key in keys:
            entry = replica.table.entries.get(key)
            if entry is None or entry[STATE] != DEAD or cleared(entry, clear_version):
                continue
            write = world.oracle.by_version.get(entry[:2])
            if write is None or write.removal or write.kind == "incr":
                continue
            is_marked = entry[TOUCH] % STEP == REPEATED or self._has_lost_its_mark(write)
            if is_marked and not entry[EXPIRES] and self._follows_a_crossing(write, entry):
                if (ending := (entry[TOUCH], entry[TOUCHER], LONG_AGO_MS)) not in write.expiries:
                    write.expiries.append(ending)
                continue
            if write.version in world.oracle.waived or self._has_died_alone(write):
                continue
            known = self._known.get(write.version, ((0, 0), 0, (0, 0)))[2]
            if any(0 < expiry[2] <= now_ms and expiry[:2] >= known for expiry in write.expiries):
                continue
            above = [w for w in world.oracle.writes.get(str(key), ()) if w.order > write.order]
            if any(w.removal or w.may_expire or w.version in world.oracle.waived for w in above):
                continue  # a peer has answered GONE, and there was no room for the dot
            raise self.fail(
                f"dead {entry[EXPIRES] - now_ms} ms before any honest clock reached its expiry"
                if entry[EXPIRES]
                else "dead without an expiry, and it was never removed",
                node=node.index,
                key=key,
            )

    def _has_lost_its_mark(self, write: Write) -> bool:
        """A6: a full replica may forget an entry as soon as it has invalidated it. Its peers then get no mark.

        Only its writer invalidates a load, but any replica may invalidate a claim.
        """
        nodes = self.world.nodes if write.kind == "claim" else [self.world.nodes[write.node]]
        return any(node.replica is not None and write.key not in node.replica.table.entries for node in nodes)

    def _follows_a_crossing(self, write: Write, ended: Entry) -> bool:
        """A6: whether `write` is a load or a claim that has beaten a change from up to `max_drift` before it.

        A writer must not end its load for the one change that the load follows, unless that had come after a gap.

        The run of a user's file allows each such end of a load. It costs a miss, which the hit rate shows.
        """
        if self.world.plan.traffic is not None and write.kind in ("load", "claim"):
            return True
        oracle = self.world.oracle
        others = [each for each in oracle.writes.get(write.key, ()) if each is not write]
        changes = [(each.order[0], each.version[1]) for each in others if each.kind in ("put", "delete")]
        changes += [version for version, _, _ in oracle.clears]
        drift = self.world.tuning.max_drift_ms << COUNTER_BITS
        beaten = [(stamp, origin) for stamp, origin in changes if without_kind(stamp) <= write.as_of < stamp + drift]
        if _meets_two_loads(write, others, drift):
            return True
        is_ended_by_its_writer = ended[TOUCH] % STEP == REPEATED and ended[TOUCHER] == write.version[1]
        if is_ended_by_its_writer and len(beaten) == 1:
            stamp, origin = beaten[0]
            return without_kind(stamp) < without_kind(write.as_of) or stamp > write.frontier.get(origin, 0)
        return bool(beaten)

    def _has_died_alone(self, write: Write) -> bool:
        """D2: whether a machine had a wrong time beyond the expiry, and no member to wait for that may have a copy."""
        world = self.world
        copies = [node.replica.table.entries.get(write.key) for node in world.nodes if node.replica is not None]
        if any(copy is not None and copy[:2] == write.version and copy[STATE] != DEAD for copy in copies):
            return False
        return any(
            is_isolated(world.plan, node.index, write.at / MS, world.now / MS)
            for node in world.nodes
            if write.may_expire_by(node.most_ms) and overlaps(node.clock_errors.spans, write.at / MS, world.now / MS)
        )

    def _learn(self) -> None:
        """Find the touches that all replicas know, and that no frame in flight can contradict."""
        now = self.world.now
        stored = [node.replica.table.entries for node in self.world.nodes if node.replica is not None]
        for key, writes in self.world.oracle.writes.items():
            write = writes[-1]
            if len(write.expiries) < 2 or not stored:
                continue
            entries = [entries.get(key) for entries in stored]
            if any(e is None or e[:2] != write.version or e[STATE] == DEAD for e in entries):
                continue
            least = min((e[TOUCH], e[TOUCHER]) for e in entries if e is not None)
            expiry, since, before = self._known.get(write.version, (least, now, (0, 0)))
            if now - since >= self._travel:
                expiry, since, before = least, now, expiry
            self._known[write.version] = expiry, since, before


def _meets_two_loads(write: Write, others: list[Write], drift: int) -> bool:
    """A6: whether another node made two loads, and the writer of `write` heard of both later.

    If the second is dated after the first, one item stands for both, and looks as if that node had made a change.
    """
    loads = [each for each in others if each.kind in ("load", "claim") and each.version[1] != write.version[1]]
    unheard = [each for each in loads if each.version[0] > write.frontier.get(each.version[1], 0)]
    return any(
        first.version[1] == second.version[1]
        and first.version[0] <= min(second.as_of, write.as_of)
        and write.as_of < first.version[0] + drift
        for first, second in permutations(unheard, 2)
    )


class Monotonic(Check):
    """I13: on one replica, the visible version of a key never goes back to an older one.

    Exceptions: the newer one, or a write that had beaten it, has expired. Or the newer one was deleted,
    and the older write arrived after the delete was forgotten, which had not seen it. That is possible if the writer of
    the older one was away for longer than `gc_hold`, was known to no other process, or is gone. A wrong clock may let
    the newer one expire early, or give a low order to a load that really began after the newer one was written.
    """

    name = "I13"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._newest: dict[tuple[int, int, Key], Order] = {}

    def changed(self, node: SimNode, change: Change) -> None:
        """Check each entry that becomes visible."""
        if change.kind == "set":
            self._check_entry(node, change.key, change.entry)

    def read(self, node: SimNode, key: Key, entry: Entry | None, _: Reading) -> None:
        """Check the result of each get."""
        if entry is not None:
            self._check_entry(node, key, entry)

    def _check_entry(self, node: SimNode, key: Key, entry: Entry) -> None:
        place = (node.index, node.replica.origin if node.replica is not None else 0, key)
        before, order = self._newest.get(place, (0, 0, 0)), order_of(entry)
        if order < before and not self._is_exempt(key, order, before):
            raise self.fail(f"shows {text_of(entry[:2])} after {text_of(before[1:])}", node=node.index, key=key)
        self._newest[place] = max(before, order)

    def _is_exempt(self, key: Key, order: Order, before: Order) -> bool:
        world = self.world
        newer = world.oracle.by_version.get(before[1:])
        if before[1:] in world.oracle.waived:
            return True
        if newer is not None and world.is_unshared(newer):
            return True
        now_ms = world.unix_ms + world.skew_ms
        lied = bool(world.rogues) or misled(world)
        above = [w for w in world.oracle.writes.get(str(key), ()) if w.order >= before]
        if any(w.may_expire if lied else w.may_expire_by(now_ms) for w in above):
            return True  # it has expired, or a write that had beaten it has, perhaps before it came here
        older = world.oracle.by_version.get(order[1:])
        if lied and older is not None and newer is not None and older.kind == "load" and older.began > newer.at:
            return True
        if not world.is_intact(key):
            return True
        if older is not None and any(_was_forgotten_apart(world, each, older) for each in above):
            return True
        if is_awaited(world, order[1:], str(key)):
            return False
        removals = world.oracle.removals.get(str(key), [])
        return any(d.order > order and not d.had_seen(order[1:]) for d in removals)


def _was_forgotten_apart(world: Watched, newer: Write, older: Write) -> bool:
    """Whether a full cache gave `newer` up after a cut had kept `older` away. GONE raises no horizon (O3, F5)."""
    cuts = [(fault.start_ms, fault.end_ms) for fault in world.plan.faults if fault.kind == "cut"]
    return newer.version in world.oracle.given_away and overlaps(cuts, older.at / MS, newer.at / MS)


class Acknowledged(Check):
    """I5: if a replica believes that a peer has accounted for a write, the peer has. `wait_replicated` relies on it."""

    name = "I5"
    is_costly = True

    def sample(self) -> None:
        """Compare the frontiers that each replica has of a peer with the peer itself."""
        running = {node.replica.origin: node for node in self.world.nodes if node.replica is not None}
        for node in self.world.nodes:
            if node.replica is None:
                continue
            for origin, peer in running.items():
                if peer is node or peer.replica is None:
                    continue
                known = node.replica.acks.known_of(origin)
                reach = peer.replica.map.context.reach
                for writer, stamp in known.items():
                    if stamp > reach(writer):
                        raise self.fail(
                            f"believes that n{peer.index} has accounted for {writer:016x} up to {stamp:x}; "
                            f"it is at {reach(writer):x}",
                            node=node.index,
                        )


class NoThinAir(EntryCheck):
    """I4: each entry that any replica holds was written: its version, and its value under that version."""

    name = "I4"

    def inspect(self, node: SimNode, replica: Replica, keys: Iterable[Key]) -> None:
        """Compare each entry with the list of all writes."""
        by_version = self.world.oracle.by_version
        for key in keys:
            entry = replica.table.entries.get(key)
            if entry is None:
                continue
            write = by_version.get(entry[:2])
            if write is None and is_unrecorded(key):
                continue
            if write is None or write.key != str(key):
                raise self.fail(f"holds {text_of(entry[:2])}, which was never written", node=node.index, key=key)
            if entry[STATE] == LIVE and entry[VALUE] != write.value:
                raise self.fail(f"holds {entry[VALUE]!r} for {write.value!r}", node=node.index, key=key)


SAFETY: tuple[type[Check], ...] = (
    Prunes,  # first, because the others use its notes
    NoResurrection,
    NoThinAir,
    FreshLoads,
    Acknowledged,
    Stamps,
    Corrected,
    Expiry,
    Covered,  # after `Expiry`, which notes the loads that crossed changes (A6) have ended
    Monotonic,
    *UPKEEP,
    *REGIONS,
)


def visible_entries(replica: Replica) -> list[tuple[Key, Entry]]:
    """The visible entries, as the map holds them: all that are not dead and not cleared."""
    version_for = replica.map.clears.version_for
    return [(k, e) for k, e in replica.table.entries.items() if e[STATE] != DEAD and not cleared(e, version_for(k))]
