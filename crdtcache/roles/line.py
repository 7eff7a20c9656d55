"""A follower's connection as the threads of its process use it: they send on it, and wait for answers themselves.

A lookup waits for at most a second, and in an event loop for 20 ms. The stream is in order, so while one answer is
overdue, no later lookup waits at all. An upstream that stands still therefore delays one request, not each.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Final

from crdtcache.core.clock import NEVER
from crdtcache.core.entry import Entry, Key
from crdtcache.follow.attachment import Attachment
from crdtcache.follow.calls import Call
from crdtcache.follow.follower import Follower
from crdtcache.follow.messages import Broken, Identity, is_visible
from crdtcache.process.clocks import TimeSource
from crdtcache.process.loops import event_loop

if TYPE_CHECKING:
    from crdtcache.roles.channel import Channel

__all__ = ["Line"]

_THREAD_NS: Final = 1_000_000_000
_LOOP_NS: Final = 20_000_000
_LIST_NS: Final = 30_000_000_000  # a list of all keys takes the upstream long, and it says nothing meanwhile
_LOOK_S: Final = 0.005
_FIRST_S: Final = 0.001  # a lookup that is alone waits so long before it takes turns with others
_BURST_NS: Final = 1_000_000


class Line:
    """Joins `follower` to a `channel`, while there is one. `lock` is that of the node.

    `arrived`: called without the lock when frames have come. `running`: a driver keeps it connected. `reason`: why the
    last connection has ended. `askers`: the threads that read the channel just now; no other one does meanwhile.
    `keeper`: the thread of the driver. It cannot wait for a connection, because it has to make it.
    `missed`: an upstream was lost, and the subscribers to events have not been told yet.
    """

    def __init__(
        self,
        follower: Follower,
        identity: Identity,
        lock: AbstractContextManager[object],
        clock: TimeSource,
        arrived: Callable[[], None],
    ) -> None:
        self.follower = follower
        self.attachment = Attachment(follower, identity)
        self.channel: Channel | None = None
        self.running = self.missed = False
        self.reason = ""
        self.askers: dict[int, None] = {}
        self.keeper = 0
        self.asked = self.unanswered = 0
        self._lock = lock
        self._clock = clock
        self._arrived = arrived
        self._turn = threading.RLock()  # of one asker to wait for the socket
        self._asked_ns = self._burst_ns = 0

    # ---- the connection -------------------------------------------------------------------------------------------

    def attach(self, channel: Channel) -> None:
        """Go on with a new connection."""
        with self._lock:
            self.detach("another replica is nearer")
            self.channel = channel
            self.attachment.connected(self._clock.reading())
            self.flush()

    def detach(self, reason: str, *, keeps: bool = False) -> None:
        """End the connection, if there is one. `keeps`: as in `Attachment.lost`."""
        with self._lock:
            channel = self.channel
            if channel is None:
                return
            self.reason = reason
            self.missed = self.missed or (self.attachment.welcomed and not keeps)
            try:
                self.attachment.lost(self._clock.reading(), keeps=keeps)
            finally:
                channel.end()
            self.channel = None  # last: if a signal handler has raised, the driver sees the end and repeats this

    def flush(self) -> None:
        """Send what the follower has to say."""
        self.turn(reads=False)

    def turn(self, *, reads: bool = True) -> None:
        """Process the frames that have come, unless a waiting thread is about to. Then send what there is to send."""
        with self._lock:
            channel = self.channel
            came = channel is not None and self._exchange(channel, reads=reads)
        if came:
            self._arrived()

    def _exchange(self, channel: Channel, *, reads: bool, first: bytes = b"") -> bool:
        """As `turn`, under the lock. `first`: a frame to send. Returns whether frames have come."""
        attachment, frames = self.attachment, None
        try:
            if first:
                channel.send([first])
                return False
            if reads and (not self.askers or threading.get_ident() in self.askers):
                frames = channel.receive()
            reading = self._clock.reading()
            for frame in frames or ():
                attachment.receive(frame, reading)
                reading = self._clock.reading() if len(frames or ()) > 1 else reading
            if channel.unsent or not attachment.is_idle(reading):
                while channel.flush() and (data := attachment.poll(self._clock.reading())) is not None:
                    channel.send([data])
            if attachment.dismissed and not channel.unsent:
                self.detach("it has left")
        except (OSError, Broken) as error:
            self.detach(str(error))
            if isinstance(error, TimeoutError) and error.errno is None:  # of a signal handler
                raise
        except BaseException:  # of a signal handler: a frame may be lost, or half sent
            self.detach("interrupted")
            raise
        if self.follower.events:
            self.follower.take_events()
        return bool(frames)

    def is_in_burst(self, now_ns: int) -> bool:
        """Whether lookups follow each other so closely that they read all frames in time."""
        return now_ns - self._burst_ns < _BURST_NS

    # ---- waiting --------------------------------------------------------------------------------------------------

    def ask(self, key: Key, *, patient: bool = False) -> Entry | None:
        """The visible entry of a `key` that is not held, from the upstream. None if there is none, or no answer.

        `patient`: wait as a thread does, also in an event loop.
        """
        reading, follower, thread = self._clock.reading(), self.follower, threading.get_ident()
        try:
            with self._lock:
                if follower.holds(key, reading.wall_ms) or not self._is_worth_asking(reading.mono_ns):
                    return follower.entry(key, reading)
                channel, alone = self.channel, not self.askers
                sent = self.attachment.ask_at_once(key, reading) if alone and channel is not None else None
                self.askers[thread] = None
                if sent is not None and channel is not None:
                    self._exchange(channel, reads=False, first=sent[1])
                    follower.spare()
                call = sent[0] if sent is not None else follower.ask(key, reading)
            self.asked += 1
            if reading.mono_ns - self._asked_ns < _BURST_NS:
                self._burst_ns = reading.mono_ns
            self._asked_ns = reading.mono_ns
            if sent is not None and channel is not None:
                channel.wait(_FIRST_S)
                self.turn()
            if not call.done:
                self.unanswered += not self.wait(call, patient=patient)
        finally:
            self.askers.pop(thread, None)
        entry: Entry | None = call.result
        return entry if is_visible(entry, reading.wall_ms) else None

    def ask_all(self, keys: Iterable[Key], *, patient: bool = False) -> None:
        """Bring the entries of many keys, in one round trip. `patient`: as in `ask`."""
        reading = self._clock.reading()
        with self._lock:
            wanted = keys if self._is_worth_asking(reading.mono_ns) else ()
            calls = [self.follower.ask(key, reading) for key in wanted if not self.follower.holds(key, reading.wall_ms)]
        self.asked += len(calls)
        if calls:
            self.wait(calls[-1], patient=patient)

    def inquire(self, name: str, *arguments: object, lists: bool = False) -> Any:
        """The result of a call that the upstream answers at once; None without an answer.

        `lists`: it looks at all keys, so even an event loop waits for as long as that takes.
        """
        reading = self._clock.reading()
        with self._lock:
            if not self._is_worth_asking(reading.mono_ns):
                return None
            call = self.follower.call(name, arguments, reading.mono_ns + _LIST_NS)
            self.follower.calls.expect(reading)
        if not self.wait(call, patient=lists) and lists and self.attachment.welcomed:
            self.wait(call, reading.mono_ns + _LIST_NS if self.attachment.is_current(reading) else 0)
        return call.result

    def await_last(self, call: Call) -> None:
        """The time of a call is over, also at the upstream: wait for its last word. Without one, it is stalled."""
        now_ns = self._clock.reading().mono_ns
        if not self.is_stalled() and not self.wait(call, now_ns + (_LOOP_NS if event_loop() else 5 * _LOOP_NS)):
            with self._lock:
                self.follower.calls.since_ns = min(self.follower.calls.since_ns, call.until_ns - _THREAD_NS // 2)

    def is_stalled(self) -> bool:
        """Whether an answer is overdue, so that no caller should wait for another one."""
        return not self._is_worth_asking(self._clock.reading().mono_ns)

    def _is_worth_asking(self, now_ns: int) -> bool:
        return self.running and now_ns - self.follower.calls.since_ns < _THREAD_NS

    def wait(self, call: Call, until_ns: int = NEVER, *, patient: bool = False) -> bool:
        """Wait for a reply until `until_ns`; by default until it is overdue. Returns whether it has come."""
        thread, now_ns = threading.get_ident(), self._clock.reading().mono_ns
        overdue = until_ns == NEVER
        if not (patient or event_loop() is None or not overdue):
            until_ns = now_ns + _LOOP_NS
        end_s = time.perf_counter() + (min(until_ns - now_ns, _LIST_NS) / 1e9)  # a test's clock may stand still
        self.askers[thread] = None
        try:
            self.flush()
            while not call.done and self.running and (left_s := end_s - time.perf_counter()) > 0:
                if self.channel is None and thread == self.keeper:
                    break
                self._read(call, min(left_s, _LOOK_S))
                if overdue and self.is_stalled():
                    break
        finally:
            self.askers.pop(thread, None)
        return call.done

    def _read(self, call: Call, seconds: float) -> None:
        """Wait for frames, one thread at a time. A thread with the lock of the node cannot wait for its turn."""
        alone = self._turn.acquire(timeout=0 if self._lock._is_owned() else seconds)  # type: ignore[attr-defined]  # noqa: SLF001
        try:
            channel = self.channel
            if channel is None:
                time.sleep(seconds / 5)
            elif not call.done:
                channel.wait(seconds if alone else seconds / 50)
                self.turn()
        finally:
            if alone:
                self._turn.release()
