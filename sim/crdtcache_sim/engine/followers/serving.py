"""The upstream of one replica process, as `crdtcache.followers.server` runs it."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Protocol

from crdtcache.core.clock import Reading
from crdtcache.core.entry import (
    AS_OF,
    DEAD,
    EXPIRES,
    LIVE,
    LOADING,
    STAMP,
    STATE,
    TOUCH,
    TOUCHER,
    Entry,
    Key,
    Order,
    Version,
)
from crdtcache.core.events import Change, Event
from crdtcache.core.follower_relay import WriteBatch
from crdtcache.core.map.internal_keys import counter_of
from crdtcache.core.replica import Replica
from crdtcache.core.waits import Wait
from crdtcache.followers.protocol import messages
from crdtcache.followers.protocol.messages import Broken
from crdtcache.followers.protocol.served_followers import FollowerState
from crdtcache.followers.protocol.stream_and_lease import UpstreamLink
from crdtcache.followers.protocol.upstream import Upstream
from crdtcache.followers.protocol.write_batches import single_requests
from crdtcache.testing.engine.rand import SeededNumbers
from crdtcache.testing.engine.timeline import MS, Rank
from crdtcache_sim.checks.history import Call
from crdtcache_sim.checks.losses import is_unrecorded
from crdtcache_sim.checks.oracle import Write
from crdtcache_sim.engine.adapter import SimNode
from crdtcache_sim.engine.core_random import CoreRandom
from crdtcache_sim.engine.followers.site import FollowedWorld
from crdtcache_sim.engine.followers.stream import DOWN, UP, Stream
from crdtcache_sim.engine.timeline import Code

__all__ = ["Confirming", "Made", "UpstreamProcess"]

_TURN = 50_000
_BUSY = 20 * MS  # between two looks while a wait is open
_WAIT = 2_500 * MS  # the timeout of a confirmed write


@dataclass(slots=True, eq=False)
class Made:
    """A set, delete or clear as its follower has stamped it. `at` and `began` are in true time, as in `oracle.Write`.

    `servers`: those that have applied it, the first one at `applied_at`. `given_up`: by a full queue, or for its size.
    """

    version: Version
    key: Key | None
    entry: Entry | None
    at: int
    began: int
    applied_at: int = 0
    servers: list[UpstreamProcess] = field(default_factory=list)
    stranded: bool = False
    given_up: bool = False

    @property
    def is_value(self) -> bool:
        """Whether it was a set."""
        return self.entry is not None and self.entry[STATE] == LIVE


class UpstreamObserver(Protocol):
    """The crowd, as an upstream sees it."""

    world: FollowedWorld
    numbers: SeededNumbers

    def write_of(self, node: SimNode, version: Version, kind: str, key: Key, at: int) -> Write:
        """A write for the oracle, with `node` as its writer."""

    def arrives(self, server: UpstreamProcess, version: Version) -> Made:
        """It is about to apply a write."""

    def applied(self, server: UpstreamProcess, made: Made, *, buried: bool) -> None:
        """It has applied the write."""

    def counted(self, server: UpstreamProcess, served: FollowerState, stamp: int, registers: list[Write]) -> None:
        """It has made an increment."""

    def confirmed(self, origin: int, key: Key, order: Order, caller: FollowerState | None) -> None:
        """A replica has confirmed a write."""

    def broken(self, node: SimNode, error: Broken) -> None:
        """It has refused a frame."""


class UpstreamProcess:
    """Serves the followers of `replica`, which runs on `node`. `waits`: those of the replica's own application."""

    def __init__(self, crowd: UpstreamObserver, node: SimNode, replica: Replica) -> None:
        self.crowd, self.node, self.replica = crowd, node, replica
        self.streams: dict[int, Stream] = {}
        self.waits: list[Confirming] = []
        rng = CoreRandom(crowd.numbers, node.index, node.process | 1 << 19)
        self.upstream = Upstream(replica, rng, {"replicated": self._replicated}, self.wake)
        self._alarm, self._serving = 0, False
        self._changes: list[Change] | None = None  # during a turn: those that the checks are notified after it
        self._noted = 0  # the oracle knows the writes of the replica up to this stamp
        self._write = self.upstream.applier.write
        self._write_routine = self.upstream.applier.write_routine
        vars(self.upstream.applier).update(write=self._apply, write_routine=self._apply_batch)
        replica.operations.emit = self._notify

    @property
    def runs(self) -> bool:
        """Whether its process is still there."""
        return self.node.replica is self.replica

    def accept(self, stream: Stream, *, same_host: bool) -> None:
        """A follower has connected."""
        self.streams[stream.number] = stream
        self.upstream.connected(stream.number, self.node.reading(), same_host=same_host)
        self.wake()

    def inherit(self, upstream_link: UpstreamLink) -> None:
        """This process was that follower."""
        self._work(lambda reading: self.upstream.inherit(upstream_link, reading))

    def confirm(self, key: Key, order: Order) -> None:
        """The application of the replica waits for its last write."""
        self.waits.append(Confirming(self, None, key, order))
        self.wake()

    def _replicated(self, served: FollowerState, key: Key, order: Order) -> Wait[object]:
        return Confirming(self, served, key, order)

    # ---- turns ----------------------------------------------------------------------------------------------------

    def wake(self, after: int = _TURN) -> None:
        """Take a turn soon."""
        when = self.node.engine.now + after
        if not self._alarm or when < self._alarm:
            self._alarm = when
            self.node.engine.at(when, Rank.TIMER, self._timer_fires, when)

    def poll(self) -> None:
        """The replica has done something, which a wait may be waiting for."""
        if not self._serving and (self.waits or self.upstream.is_busy()):
            self.wake(MS)

    def _timer_fires(self, when: int) -> None:
        if when == self._alarm:
            self._alarm = 0
            self.turn()

    def turn(self) -> None:
        """Read all streams, do what is due, and report. It has a thread of its own, so a slow node is not slow here."""
        if not self.runs:
            return
        if not self.node.paused:
            self._work(self._turn)
        if self.upstream.is_busy() or self.waits:
            self.wake(_BUSY)
        elif self.streams or self.replica.acks.followed:
            self.wake(self.node.tuning.keepalive_ms * MS // 2)

    def _work(self, work: Callable[[Reading], object]) -> None:
        self._changes, self._noted = [], self.replica.operations.written.stamp
        work(self.node.reading())
        self._note_own()
        changes, self._changes = self._changes, None
        for change in changes:
            self.crowd.world.changed(self.node, change)
        self._serving = True
        self.node.served(self.replica)
        self._serving = False

    def _turn(self, reading: Reading) -> None:
        upstream, engine = self.upstream, self.node.engine
        upstream.ready = self.replica.joining.ready
        for number, stream in list(self.streams.items()):
            for frame in stream.take(UP):
                engine.events += 1
                engine.note(Code.FOLLOWED, self.node.index, number, frame or b"")
                if frame is None or not self._receive(number, frame, reading):
                    self._drop(number, reading, has_hung_up=frame is None and not stream.was_reset)
                    break
        for number in upstream.advance(reading):
            self._drop(number, reading, has_hung_up=False)
        self.waits = [wait for wait in self.waits if not wait.step()]
        for served in list(upstream.due):
            for frame in upstream.poll(served.link, reading):
                self.streams[served.link].send(DOWN, frame)

    def _receive(self, number: int, frame: bytes, reading: Reading) -> bool:
        try:
            self.upstream.receive(number, frame, reading)
        except Broken as error:
            self.crowd.broken(self.node, error)
            return False
        return True

    def _drop(self, number: int, reading: Reading, *, has_hung_up: bool) -> None:
        self.streams.pop(number).send(DOWN, None)
        self.upstream.lost(number, reading, has_hung_up=has_hung_up)

    def end(self, *, power: bool) -> None:
        """The process has ended."""
        for stream in self.streams.values():
            stream.swallowed = stream.swallowed or power
            stream.send(DOWN, None)
        self.streams.clear()

    # ---- reports to the oracle --------------------------------------------------------------------------------------

    def _notify(self, events: list[Event]) -> None:
        self.upstream.emit(events)
        if self._changes is not None:  # the upstream has taken these, so the node does not get them
            self._changes += [event for event in events if isinstance(event, Change)]

    def _apply(self, served: FollowerState, request: Any, reading: Reading) -> None:
        """In the place of `WriteApplier.write`."""
        self._note_own()
        if request[0] == messages.WRITE and self.replica.relay.limit(reading) >= request[3]:
            with self._reporting([request]):
                self._write(served, request, reading)
            return
        self._write(served, request, reading)
        written = self._note_own()
        if request[0] == messages.ADD:
            self.crowd.counted(self, served, request[1], written)

    def _apply_batch(self, served: FollowerState, batch: WriteBatch, uncached: bytes, reading: Reading) -> None:
        """In the place of `WriteApplier.write_routine`."""
        self._note_own()
        with self._reporting(list(single_requests(batch, uncached))):
            self._write_routine(served, batch, uncached, reading)

    @contextmanager
    def _reporting(self, requests: list[Any]) -> Iterator[None]:
        """Tell the oracle that these WRITEs arrive, and afterwards what has become of them."""
        arrived = []
        for request in requests:
            self.node.steady_reads.note_write(request[4])
            arrived.append(self.crowd.arrives(self, Version(request[3], request[1])))
        yield
        for request, made in zip(requests, arrived, strict=True):
            stored = self.replica.table.entries.get(request[4])
            dead = stored is not None and stored[:2] == made.version and stored[STATE] == DEAD and not stored[EXPIRES]
            self.crowd.applied(self, made, buried=made.is_value and (dead or request[5][STATE] == DEAD))

    def _note_own(self) -> list[Write]:
        """Tell the oracle what the replica has written for followers. Returns the increments among that."""
        replica, world, increments = self.replica, self.crowd.world, []
        if replica.operations.written.stamp <= self._noted:
            return []
        for stamp, key, base, _ in list(replica.map.log.after(replica.origin, self._noted)):
            version, entry = Version(stamp, replica.origin), replica.table.entries.get(key) if key else None
            if key is None or (base is None and counter_of(key) is None) or is_unrecorded(key):
                continue
            if base is not None and base[1:] != version:
                if entry is not None and (entry[TOUCH], entry[TOUCHER]) == version:
                    world.oracle.touched(base[1:], stamp, replica.origin, entry[EXPIRES])
            elif counter_of(key) is not None:
                world.wrote(self.node, "incr", key, version, entry[EXPIRES] if entry else 0, None)
                increments.append(world.oracle.by_version[version])
            else:
                current = entry is not None and entry[STAMP] == stamp and entry[STATE] == LOADING
                claim = self.crowd.write_of(self.node, version, "claim", key, world.now)
                claim.as_of = base[0] if base is not None else 0
                claim.expiries.append((*version, entry[EXPIRES] if current and entry else 1))
                assert not current or (entry is not None and entry[AS_OF] == claim.as_of)
                world.record(self.node, claim, key)
        self._noted = replica.operations.written.stamp
        self.node.notify_dropped()
        return increments


class Confirming:
    """`wait_replicated(to="all")` for one write. It tells the checks of each replica as soon as that has confirmed it.

    `caller`: the follower that has written; None for the replica.
    """

    def __init__(self, server: UpstreamProcess, caller: FollowerState | None, key: Key, order: Order) -> None:
        self._server, self._caller, self._key, self._order = server, caller, key, order
        self._version = Version(*order[1:])
        self._began = server.node.engine.now
        self._until = server.node.engine.now + _WAIT
        self._confirmed: set[int] = set()
        reading = server.node.reading()
        self._barrier = server.upstream.barriers.begin(reading, caller)
        server.replica.acks.ask(reading, self._version.origin)

    def step(self) -> bool:
        """Whether all have confirmed it, or the time is over."""
        server, replica = self._server, self._server.replica
        barriers, reading = server.upstream.barriers, server.node.reading()
        origins = replica.acks.acknowledged(self._version, visible=True)
        if not barriers.lagging(self._barrier, reading) and barriers.has_aged(self._barrier, reading):
            origins.append(replica.origin)
        for origin in origins:
            if origin not in self._confirmed:
                self._confirmed.add(origin)
                server.crowd.confirmed(origin, self._key, self._order, self._caller)
        node, peers = server.node, [p.origin for p in replica.report.peers() if p.standing in ("alive", "suspect")]
        if self._caller is None and self._confirmed >= {replica.origin, *peers}:
            span = self._began / MS, node.engine.now / MS
            node.calls.append(Call((node.index, node.process), "wait", str(self._key), *span, value=True))
        return len(self._confirmed) > replica.report.stats()["links_up"] or server.node.engine.now >= self._until

    def result(self) -> int:
        """How many replicas have confirmed it."""
        return len(self._confirmed)
