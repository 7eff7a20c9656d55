"""The rules of followers, N1 to N8. Once a write is applied, the invariants of the core judge it."""

from collections import Counter
from typing import TYPE_CHECKING, Protocol

from crdtcache.core.clock import NEVER, stamp_ms
from crdtcache.core.entry import AS_OF, COUNT, GHOST, LIVE, ORIGIN, STATE, VALUE, Entry, Key, Order, order_of
from crdtcache.followers.protocol.messages import WRITE, Broken, unpack
from crdtcache.testing.engine.timeline import MS, SECOND
from crdtcache_sim.checks.base import Check, Watched, text_of
from crdtcache_sim.checks.losses import is_unrecorded

if TYPE_CHECKING:
    from crdtcache.followers.protocol.served_followers import FollowerState
    from crdtcache_sim.checks.oracle import Write
    from crdtcache_sim.engine.adapter import SimNode
    from crdtcache_sim.engine.followers.process import Process
    from crdtcache_sim.engine.followers.serving import Made, UpstreamProcess

__all__ = ["FOLLOWERS", "FollowerCheck"]


class WatchedCrowd(Protocol):
    """The followers of a world and their upstreams, as in `followers.crowd.Crowd`."""

    processes: dict[tuple[int, int], Process]
    servers: dict[int, UpstreamProcess]
    past: list[UpstreamProcess]
    writes: dict[tuple[int, int], Made]
    increments: Counter[tuple[int, int]]


class FollowerCheck(Check):
    """A check with the hooks of `followers.crowd`. In a world without followers, `crowd` is None."""

    crowd: WatchedCrowd | None = None

    def applied(self, server: UpstreamProcess, made: Made, *, buried: bool) -> None:
        """An upstream has applied a write."""

    def dropped(self, process: Process, made: Made) -> None:
        """A follower's queue has dropped a write, or its value."""

    def counted(self, server: UpstreamProcess, served: FollowerState, stamp: int, registers: list[Write]) -> None:
        """An upstream has made an increment."""

    def heard(self, process: Process, frame: bytes | None) -> None:
        """A follower has processed a frame, or the end of its connection."""

    def looked_up(self, process: Process, key: Key, entry: Entry | None, *, used: bool) -> None:
        """A lookup of a follower."""

    def confirmed(self, server: UpstreamProcess, key: Key, order: Order, caller: FollowerState | None) -> None:
        """A replica has confirmed a write to a waiting writer."""

    def broken(self, node: SimNode, error: Broken) -> None:
        """One side has refused a frame."""

    def _processes(self) -> list[Process]:
        return list(self.crowd.processes.values()) if self.crowd is not None else []


class EqualCopies(FollowerCheck):
    """N1: a follower shows only what was written, never less than its own pending write, and at rest its upstream."""

    name = "N1"

    def looked_up(self, process: Process, key: Key, entry: Entry | None, *, used: bool) -> None:  # noqa: ARG002
        """Check the value against its version."""
        if entry is None or entry[STATE] != LIVE or key in process.follower.near.sums or is_unrecorded(key):
            return
        assert self.crowd is not None
        made, write = self.crowd.writes.get(entry[:2]), self.world.oracle.by_version.get(entry[:2])
        value: object = write.value if write is not None else None
        # A replica that becomes a follower queues its earlier writes again, even those whose values it has evicted.
        if made is not None and made.entry and made.entry[STATE] != GHOST:
            value = made.entry[VALUE]
        if entry[VALUE] != value:
            raise self.fail(f"f{process.number} shows {entry[VALUE]!r:.40} as {text_of(entry[:2])}", key=key)

    def heard(self, process: Process, frame: bytes | None) -> None:  # noqa: ARG002
        """Check that the upstream's word has not replaced a write which it had not applied."""
        follower = process.follower
        for write, made in process.owed.items():
            stored = follower.table.entries.get(made.key) if made.key is not None and not made.servers else None
            if stored is None or write.entry is None or made.key in follower.near.sums:
                continue
            if order_of(stored) < order_of(write.entry):
                raise self.fail(f"f{process.number} has gone back behind its {text_of(made.version)}", key=made.key)

    def final(self) -> None:
        """Compare each cached key with the upstream. A value may have been evicted there."""
        for process in self._processes():
            server = process.server
            if server is None or not process.is_at_rest():
                continue
            for key in list(process.follower.table.entries):
                here, there = process.shows(key), server.replica.operations.entry(key, server.node.reading())
                if not self._agree(here, there):
                    text = f"f{process.number} shows {here!r:.150}, its upstream {there!r:.150}"
                    raise self.fail(text, node=server.node.index, key=key)

    def _agree(self, here: Entry | None, there: Entry | None) -> bool:
        if here is None or there is None:  # their clocks may disagree on an expiry
            either = here or there
            return either is None or 0 < either[4] <= self.world.unix_ms + self.world.skew_ms + self._slack_ms()
        return here == there or (here[:STATE] == there[:STATE] and there[STATE] == GHOST)

    def _slack_ms(self) -> int:
        return self.world.tuning.max_drift_ms + max(node.wrong_ms for node in self.world.nodes)


class Understood(FollowerCheck):
    """I15: only a wrong clock makes one side refuse a frame of the other."""

    name = "I15"

    def broken(self, node: SimNode, error: Broken) -> None:
        """Check the reason."""
        if "clock" not in str(error):
            raise self.fail(f"a frame was refused: {error}", node=node.index)


class NeverLate(FollowerCheck):
    """N3: a follower's value does not undo a delete that its upstream knows of. Only a late value is buried."""

    name = "N3"

    def applied(self, server: UpstreamProcess, made: Made, *, buried: bool) -> None:
        """Compare the value with all deletes of its key."""
        world, replica, reading = self.world, server.replica, server.node.reading()
        if not made.is_value or made.key is None or made.entry is None:
            return
        age_ms = reading.wall_ms - stamp_ms(made.entry[AS_OF])
        again = len(made.servers) > 1
        journal = replica.map.journal
        beaten = not replica.members.known and (journal.evicted or journal.unsafe_gc)  # by a change that left no trace
        large = len(str(made.entry[VALUE])) > server.node.machine.max_value_bytes
        if buried and not (made.given_up or again or beaten or large) and age_ms < world.tuning.min_dead_age_ms // 2:
            raise self.fail(f"has buried a value that is {age_ms} ms old", node=server.node.index, key=made.key)
        visible = replica.operations.entry(made.key, reading)
        if (
            visible is None
            or visible[:2] != made.version
            or again
            or not world.is_intact(made.key)
            or world.oracle.set_back
        ):
            return
        for delete in world.oracle.removals.get(str(made.key), ()):
            known = replica.map.context.covers(*delete.version) and delete.version not in world.oracle.waived
            if known and delete.order > order_of(visible) and age_ms > world.tuning.min_dead_age_ms:
                text = f"shows {text_of(made.version)}, {age_ms} ms old, after the delete {text_of(delete.version)}"
                raise self.fail(text, node=server.node.index, key=made.key)


class Safe(FollowerCheck):
    """N4: a follower keeps a write until two replicas have had it, or one has for ten seconds."""

    name = "N4"

    def dropped(self, process: Process, made: Made) -> None:
        """Check that the plan has written more than the queue or an upstream holds. Other checks rely on that."""
        limit = process.node.machine.queue_bytes
        size = len(str(made.entry[VALUE])) if made.entry is not None else 0
        is_too_large = any(size > machine.max_value_bytes for machine in self.world.plan.machines)
        if not is_too_large and (limit is None or process.written_bytes <= limit):
            text = f"f{process.number} has dropped {text_of(made.version)}, although all its writes fit its queue"
            raise self.fail(text, node=process.node.index, key=made.key)

    def heard(self, process: Process, frame: bytes | None) -> None:  # noqa: ARG002
        """Check each write that has left the queue."""
        queue = process.follower.queue
        if len(process.owed) <= sum(write.code == WRITE for write in queue):
            return
        left = set(queue)
        for write in [write for write in process.owed if write not in left]:
            made = process.owed.pop(write)
            if not made.servers:
                raise self.fail(f"f{process.number} has lost {text_of(made.version)} unsent", key=made.key)
            if not (made.stranded or self.world.now - made.applied_at > 10 * SECOND or self._is_shared(made)):
                text = f"f{process.number} has let go of {text_of(made.version)}, which only one replica has"
                raise self.fail(text, node=made.servers[-1].node.index, key=made.key)

    def _is_shared(self, made: Made) -> bool:
        assert self.crowd is not None
        replicas = [server.replica for server in self.crowd.past]
        unknown = self.world.oracle.set_back or any(node.machine.upgrade_ms for node in self.world.nodes)
        forgot = any(replica.map.context.uncovered for replica in replicas)
        return unknown or forgot or sum(replica.map.context.covers(*made.version) for replica in replicas) > 1


class CountedOnce(FollowerCheck):
    """N5: an increment is made once, in a register that any later delete removes."""

    name = "N5"

    def counted(self, server: UpstreamProcess, served: FollowerState, stamp: int, registers: list[Write]) -> None:
        """Check the increment against the calls of its follower."""
        assert self.crowd is not None
        assert served.identity is not None
        who = served.identity.number
        if self.crowd.increments[who, stamp] < 0:
            raise self.fail(f"has made the increment {stamp:x} of f{who} again", node=server.node.index)
        if registers and registers[0].as_of > stamp:
            text = f"has put the increment {stamp:x} of f{who} into a register from {registers[0].as_of:x}"
            raise self.fail(text, node=server.node.index, key=registers[0].key)


class WithinLease(FollowerCheck):
    """N6: a follower shows what it was told only for `silent_ms` after its last frame that was echoed."""

    name = "N6"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._dropped: set[tuple[int, tuple[int, int]]] = set()  # the number of a follower, and a version

    def dropped(self, process: Process, made: Made) -> None:
        """Note the write. A follower without an upstream keeps showing it, even if it has a new origin by now."""
        self._dropped.add((process.number, made.version))

    def heard(self, process: Process, frame: bytes | None) -> None:
        """Note the echo."""
        process.heard_at = process.node.clock.true_ns(unpack(frame)[1] * MS) if frame is not None else -NEVER

    def looked_up(self, process: Process, key: Key, entry: Entry | None, *, used: bool) -> None:  # noqa: ARG002
        """Check that an entry is its own, or within the lease. The wall clock measures that, and may be set back."""
        tuning, age = self.world.tuning, self.world.now - process.heard_at
        if entry is None or age <= (tuning.silent_ms + 2 * self.world.skew_ms + 2) * MS:
            return
        follower, version = process.follower, entry[:2]
        is_queued = any((write.stamp, write.origin) == version for write in follower.queue)
        is_own = is_queued or entry[ORIGIN] == follower.origin or (process.number, version) in self._dropped
        if not is_own and key not in follower.near.sums:
            raise self.fail(f"f{process.number} shows {text_of(version)} without a lease", key=key)


class Visible(FollowerCheck):
    """N7: once a replica has confirmed a write, none of its followers shows what the write has replaced.

    A follower may show a write of its own that was still on its way when the wait began. Until it is attached, that
    includes one that its full queue has given up. A clock that is set back prolongs a lease.
    """

    name = "N7"

    def confirmed(self, server: UpstreamProcess, key: Key, order: Order, caller: FollowerState | None) -> None:
        """Look at all followers of the replica, also those that it has given up, or that it has inherited."""
        there = server.replica.operations.entry(key, server.node.reading())
        if there is not None and order_of(there) > order and server.replica.map.large.is_awaited(key):
            return  # L2: a later value is on its way. Followers may keep the one before, even if it is evicted here
        there = server.replica.table.former.get(key, there)
        if there is not None and order_of(there) < order:
            return
        for process in self._processes():
            waits = caller is not None and caller.identity == process.upstream_link.identity
            here = process.shows(key) if process.server is server and not waits else None
            if here is None or order_of(here) >= order or here[STATE] == COUNT or self._is_set_back(process):
                continue
            if not process.follower.attached and here[:2] not in self.world.oracle.by_version:
                continue  # no upstream has ever had it
            own = [made for made in process.owed.values() if made.version == here[:2]]
            if not (own and (not own[0].servers or own[0].applied_at >= self.world.oracle.by_version[order[1:]].at)):
                text = f"has confirmed {text_of(order[1:])}, and f{process.number} still shows {text_of(here[:2])}"
                raise self.fail(text, node=server.node.index, key=key)

    def _is_set_back(self, process: Process) -> bool:
        faults = self.world.plan.faults
        return any(process.node.index in fault.nodes and fault.kind in ("step", "jump", "drift") for fault in faults)


class StaysInUse(FollowerCheck):
    """I20: a value that only a follower keeps reading is not lost. It judges "use", as `useful.KeptInUse` does."""

    name = "I20"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._found: set[tuple[int, Key]] = set()

    def looked_up(self, process: Process, key: Key, entry: Entry | None, *, used: bool) -> None:
        """Check that an attached process finds what it found before."""
        if used and entry is not None and entry[STATE] == LIVE:
            self._found.add((process.number, key))
        elif used and (process.number, key) in self._found and key in process.follower.table.entries:
            raise self.fail(f"f{process.number} has lost a value that it keeps reading", key=key)


class Inherited(FollowerCheck):
    """F9, F10: nodes that change their role or leave in order lose no key that begins with "heir", and keep a replica.

    Plans write those keys once, and no node leaves during a cut. A round may forget them.
    """

    name = "F10"

    def final(self) -> None:
        """Look for each such key on all replicas."""
        world = self.world
        kept = [op.key for op in world.plan.ops if op.key.startswith("heir")]
        replicas = [(node, node.replica) for node in world.nodes if node.replica is not None]
        if kept and not replicas:
            raise self.fail("no node is a replica")
        for key in kept:
            write = world.oracle.winner(key)
            if write is not None and write.version in world.oracle.given_away:
                continue
            for node, replica in replicas:
                if replica.operations.entry(key, node.reading()) is None:
                    raise self.fail("it is lost, although all nodes have left in order", node=node.index, key=key)


class Tidy(FollowerCheck):
    """I21: at rest, neither side keeps anything for keys, calls or followers that are gone."""

    name = "I21"

    def final(self) -> None:
        """Compare what each upstream has noted with what its followers hold."""
        for process in self._processes():
            follower, server = process.follower, process.server
            if server is None or process.stream is None or not process.is_at_rest():
                continue
            noted, stored = server.upstream.followers[process.stream.number].cached, follower.table.entries
            if lacking := [key for key in stored if key not in noted]:
                raise self.fail(
                    f"does not know that f{process.number} holds it", node=server.node.index, key=lacking[0]
                )
            if process.stream.is_empty() and (more := noted.keys() - stored.keys() - follower.near.dropped.keys()):
                raise self.fail(f"believes that f{process.number} holds it", node=server.node.index, key=min(more))
            if follower.calls.asked or follower.near.sums.keys() - stored.keys():
                raise self.fail(f"f{process.number} keeps notes of keys that it does not hold", node=process.node.index)
        for server in self.crowd.servers.values() if self.crowd is not None else ():
            followers = sum(process.server is server for process in self._processes())
            if len(server.upstream.followers) > followers:
                raise self.fail(f"serves {len(server.upstream.followers)} of {followers}", node=server.node.index)


FOLLOWERS: tuple[type[Check], ...] = (
    EqualCopies,
    Understood,
    NeverLate,
    Safe,
    CountedOnce,
    WithinLease,
    Visible,
    StaysInUse,
    Inherited,
    Tidy,
)
