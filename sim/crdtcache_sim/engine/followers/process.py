"""A process that follows, as `crdtcache.followers.connection` and `follower_driver` run it."""

from collections import Counter
from typing import Protocol

from crdtcache.core.clock import Reading
from crdtcache.core.entry import DEAD, STATE, Entry, Key, Version, order_of
from crdtcache.core.map.internal_keys import text_of
from crdtcache.core.members.clock_correction import Correction
from crdtcache.core.wire.replica_calls import ReplicaCall
from crdtcache.followers.protocol.calls import AnyCall
from crdtcache.followers.protocol.follower import Follower
from crdtcache.followers.protocol.messages import ADD, WRITE, Broken, Identity
from crdtcache.followers.protocol.role_machine import RoleMachine
from crdtcache.followers.protocol.stream_and_lease import UpstreamLink
from crdtcache.followers.protocol.write_queue import QueuedWrite
from crdtcache.testing.engine.rand import SeededNumbers
from crdtcache.testing.engine.timeline import MS, Rank
from crdtcache_sim.engine.adapter import LONGEST_LOAD_MS, SimNode
from crdtcache_sim.engine.core_random import CoreRandom
from crdtcache_sim.engine.followers.serving import Made, UpstreamProcess
from crdtcache_sim.engine.followers.stream import DOWN, UP, Stream
from crdtcache_sim.engine.plan import Op
from crdtcache_sim.engine.timeline import Code

__all__ = ["Process"]

_TURN = 50_000
_REDIAL = 60 * MS
_LOOKUP_TIMEOUT = 300 * MS  # of a lookup that asks
_WRITE_BYTES = 600  # no queued write takes more, besides its key and value
_BLIND = ("put", "fill", "clear", "clear_space", "load", "evict", "clear_local", "confirm")  # these ask nothing


class Surroundings(Protocol):
    """The crowd, as a follower sees it."""

    numbers: SeededNumbers
    increments: Counter[tuple[int, int]]

    def connect(self, process: Process) -> None:
        """Find an upstream for it."""

    def move_on(self, process: Process) -> None:
        """Its upstream is about to leave."""

    def made(self, made: Made) -> Made:
        """It has queued a write."""

    def gave_up(self, process: Process, made: Made) -> None:
        """Its queue has dropped a write, or the value."""

    def heard(self, process: Process, frame: bytes | None) -> None:
        """It has processed a frame, or with None the end of its connection."""

    def read(self, process: Process, key: Key, entry: Entry | None, *, used: bool = False) -> None:
        """A lookup."""

    def broken(self, node: SimNode, error: Broken) -> None:
        """It has refused a frame."""


class Process:
    """One follower on the machine of `node`. `same_host`: it is a worker.

    At slot 0, it is the process that was the replica there. `owed`: its writes that are not safe yet.

    `server`: its last upstream, which answers for what it shows (N7). `heard_at`: when it last sent a frame that was
    echoed.
    """

    def __init__(self, crowd: Surroundings, node: SimNode, slot: int, number: int, role: RoleMachine) -> None:
        self.crowd, self.node, self.slot, self.number, self.role = crowd, node, slot, number, role
        machine = node.machine
        self.same_host = 0 < slot <= machine.workers
        self.stream: Stream | None = None
        self.server: UpstreamProcess | None = None
        self.owed: dict[QueuedWrite, Made] = {}
        self.running, self.frozen, self.heard_at = True, 0, 0
        self._rng = CoreRandom(crowd.numbers, node.index, number | 3 << 18)
        plain = node.clock.reading(node.engine.now)
        correction = Correction(node.tuning.max_drift_ms, plain)
        table = node.new_table(machine.near_size, None if slot else machine.max_bytes, text_of=text_of)
        self.written_bytes = 0  # an upper bound for all that it has ever queued
        self.follower = Follower(
            table,
            machine.queue_bytes,
            correction,
            self._rng,
            node.tuning,
            undeclared=lambda _: None,
            current_caller=None,
        )
        self.follower.listening = machine.listening and slot % 2 == 0
        self.upstream_link = UpstreamLink(
            self.follower,
            Identity(number, f"f{number}" if slot else f"n{node.index}", machine.region_name, "", plain.wall_ms),
        )
        self._asking: list[tuple[AnyCall, int, Op]] = []
        self._loads: dict[Key, tuple[int, int]] = {}  # key -> as of, and true time when its load began
        self._began = self._alarm = self._dial_at = 0
        self._receiving = self._restamped = False
        self._enqueue = self.follower.enqueue
        vars(self.follower).update(enqueue=self._made)
        self.wake()

    def reading(self) -> Reading:
        """Both clocks now, with the correction of the process."""
        return self.follower.correction.now(self.node.clock.reading(self.node.engine.now))

    def shows(self, key: Key) -> Entry | None:
        """The entry that a lookup would find now. Unlike a lookup, this changes nothing."""
        follower, wall_ms = self.follower, self.reading().wall_ms
        return follower.entry(key, self.reading()) if wall_ms < follower.lease_ms else None

    def is_at_rest(self) -> bool:
        """Whether it is attached, and waits for nothing."""
        busy = self._asking or self.follower.queue.waiting or self.frozen or not self.upstream_link.welcomed
        return not busy and self.server is not None and self.server.runs and self.stream in self.server.streams.values()

    # ---- the connection -------------------------------------------------------------------------------------------

    def wake(self, after: int = _TURN) -> None:
        """Take a turn soon."""
        when = self.node.engine.now + after
        if not self._alarm or when < self._alarm:
            self._alarm = when
            self.node.engine.at(when, Rank.TIMER, self._timer_fires, when)

    def _timer_fires(self, when: int) -> None:
        if when == self._alarm:
            self._alarm = 0
            self.turn()

    def turn(self) -> None:
        """Read what has come, go on with the operations that wait for it, and send."""
        if not self.running or self.frozen:
            return
        now = self.node.engine.now
        self._read()
        if self.upstream_link.retiring and self.stream is not None:
            self.crowd.move_on(self)
        if not self.role.is_changing and self.stream is None and now >= self._dial_at:
            self._dial_at = now + _REDIAL
            self.crowd.connect(self)
        if not self.running:  # it has taken over
            return
        if self._asking:
            asking, self._asking = self._asking, []
            for call, until, op in asking:
                if call.done or now >= until:
                    self._do(op)
                else:
                    self._asking.append((call, until, op))
        self.send()
        self.follower.take_events()
        due = self.node.clock.true_ns(self.upstream_link.deadline()) - now if self.stream is not None else _REDIAL
        longest = _LOOKUP_TIMEOUT if self._asking else max(_LOOKUP_TIMEOUT, self.node.tuning.keepalive_ms * MS // 4)
        self.wake(max(_TURN, min(due, longest)))

    def attach(self, stream: Stream, server: UpstreamProcess) -> None:
        """Go on with a new connection."""
        self.stream, self.server = stream, server
        self.upstream_link.connected(self.reading())
        self.review()

    def review(self, *, has_host_lock: bool = False, orphaned: bool = False) -> bool:
        """Ask the role machine. Returns whether this process begins to become a replica."""
        now, connected = self.node.engine.now, self.stream is not None
        return self.role.review_follower(now, connected=connected, has_host_lock=has_host_lock, orphaned=orphaned)

    def _read(self) -> None:
        stream, engine = self.stream, self.node.engine
        if stream is None:
            return
        for frame in stream.take(DOWN):
            engine.events += 1
            engine.note(Code.FOLLOWED, self.node.index, -stream.number, frame or b"")
            if frame is None:
                self.detach()
                return
            if not self._receive(frame):
                self.detach()
                return
            self.crowd.heard(self, frame)
        if not self.same_host and self.upstream_link.is_silent(self.reading()):
            self.detach()

    def _receive(self, frame: bytes) -> bool:
        self._receiving = True
        try:
            self.upstream_link.receive(frame, self.reading())
        except Broken as error:
            self.crowd.broken(self.node, error)
            return False
        finally:
            self._receiving = False
            if self._restamped:
                self._restamped, left = False, set(self.follower.queue)
                for write, made in self.owed.items():
                    made.given_up |= write.sent and write not in left
                self.owed = {write: made for write, made in self.owed.items() if write in left}
                self._note_losses()
        return True

    def send(self) -> None:
        """Send all that it has to say."""
        lost = self.follower.queue.lost
        while self.stream is not None and (frame := self.upstream_link.poll(self.reading())) is not None:
            self.stream.send(UP, frame)
        if self.follower.queue.lost != lost:
            self._note_losses()

    def detach(self) -> None:
        """End the connection, if there is one."""
        if self.stream is not None:
            self.stream.send(UP, None)
            self.stream = None
            self.review()
            self.upstream_link.lost(self.reading())
            self.crowd.heard(self, None)

    def freeze(self, ms: int) -> None:
        """Stand still. Afterwards, the application reads all its keys before any frame is looked at."""
        self.frozen += 1
        self.node.engine.at(self.node.engine.now + ms * MS, Rank.HEAL, self._resume)

    def _resume(self) -> None:
        self.frozen -= 1
        if self.running and not self.frozen:
            for key in list(self.follower.table.entries):
                entry = self.follower.entry(key, self.reading())
                self.crowd.read(self, key, entry)
                if entry is not None and isinstance(key, str):
                    self.node.record(-self.number, "get", key, "", 0, entry)
            self.turn()

    def end(self, *, power: bool = False, leave: bool = False) -> None:
        """The process ends. `leave`: in order."""
        if leave and not self.frozen:
            self.upstream_link.leave()
            self.send()
        if self.stream is not None:
            self.stream.swallowed = self.stream.swallowed or power
            self.stream.send(UP, None)
        self.running, self.stream = False, None

    # ---- operations -----------------------------------------------------------------------------------------------

    def operate(self, op: Op) -> None:
        """One operation of the application. It asks for the entry first, if it depends on it."""
        engine, reading = self.node.engine, self.reading()
        engine.events += 1
        engine.note(Code.OPERATION, self.node.index, self.number, f"{op.kind} {op.key!r} {op.value}".encode())
        self._rng.rekey(0, engine.now)
        if op.kind == "share":
            self.follower.flag_session(op.key, reading)
            op = op._replace(kind="get")
        if op.kind in _BLIND or self.follower.is_cached(op.key, reading.wall_ms):
            self._do(op)
        else:
            self._asking.append((self.follower.ask(op.key, reading), engine.now + _LOOKUP_TIMEOUT, op))
        self.wake()

    def _do(self, op: Op) -> None:
        follower, reading, kind, key = self.follower, self.reading(), op.kind, op.key
        expires = reading.wall_ms + op.ttl_ms if op.ttl_ms else 0
        found = follower.entry(key, reading) if kind in ("get", "use", "touch") else None
        self.node.record(-self.number, kind, key, op.value, op.ttl_ms, found)
        if kind in ("put", "fill"):
            follower.put(key, op.value, expires, reading)
        elif kind == "delete":
            follower.delete(key, reading)
        elif kind == "incr":
            follower.add(key, 1, expires, reading)
        elif kind == "touch":
            follower.touch(key, expires, reading)
        elif kind in ("clear", "clear_space"):
            follower.clear(reading) if kind == "clear" else follower.clear_namespace(key, reading)
        elif kind in ("begin", "load"):
            self._load(op, expires, reading)
        elif kind in ("evict", "clear_local"):
            follower.evict_all([key] if kind == "evict" else list(follower.table.entries), reading)
        elif kind == "confirm":
            self._confirm(key, reading)
        else:
            self._look_up(kind, key, reading)

    def _look_up(self, kind: str, key: Key, reading: Reading) -> None:
        entry = self.follower.entry(key, reading)
        self.follower.table.promote(key)
        self.crowd.read(self, key, entry, used=kind == "use")
        if kind == "fetch":
            self.follower.fetch_value(key, reading)

    def _load(self, op: Op, expires: int, reading: Reading) -> None:
        follower, key = self.follower, op.key
        if op.kind == "begin":
            self._loads[key] = follower.began(key, reading), self.node.engine.now
            follower.announce(key, reading.wall_ms + LONGEST_LOAD_MS, reading)
        elif key in self._loads:
            as_of, self._began = self._loads.pop(key)
            if follower.put_loaded(key, op.value, expires, as_of, reading) is not None:
                self.node.record_load(-self.number, key, op.value, op.ttl_ms, self._began)
            self._began = 0
            if follower.announces(key):
                follower.announce(key, reading.wall_ms, reading)

    def _confirm(self, key: Key, reading: Reading) -> None:
        """Delete a key, and wait for all nodes."""
        self.follower.delete(key, reading)
        entry = self.follower.table.entries.get(key)
        if entry is not None and entry[STATE] == DEAD:
            self.follower.call(
                ReplicaCall("replicated", (key, order_of(entry))), reading.mono_ns + 2_500 * MS, once=True
            )

    def _made(self, code: int, stamp: int, key: Key | None, entry: Entry | None) -> QueuedWrite:
        """In the place of `Follower.enqueue`. Writes that are stamped again (N1) come here, too."""
        queue, now = self.follower.queue, self.node.engine.now
        before = len(queue), queue.lost
        self.written_bytes += _WRITE_BYTES + len(str(key)) + len(str(entry))
        write = self._enqueue(code, stamp, key, entry)
        self._restamped = self._receiving
        if code == ADD:
            self.crowd.increments[self.number, stamp] += 1
        if code == WRITE:
            # The time of a write that is stamped again is not known, so no check relies on it.
            at = 0 if self._receiving else now
            self.owed[write] = self.crowd.made(Made(Version(stamp, write.origin), key, entry, at, self._began or at))
        if (len(queue) - 1, queue.lost) != before and not self._receiving:
            self._note_losses()
        return write

    def _note_losses(self) -> None:
        """The queue has given up writes, or their values."""
        left = set(self.follower.queue)
        for write, made in list(self.owed.items()):
            if write not in left or write.entry is not made.entry:
                self.crowd.gave_up(self, made)
            if write not in left:
                del self.owed[write]
