"""How a write leaves the thread that made it.

Usually that thread only signals the network thread (`Wakeup`), which then sends on all links. So a `set` costs the same
with any number of peers. The writing thread sends by itself (`DirectSender`) in two cases, which saves the hand-over:

- It is about to wait for acks, and so has nothing else to do.
- There is one link, and nothing was sent for a millisecond.

A thread sends only while it holds the lock and the writer of the link sleeps. So frames stay in order. An exception of
a signal handler may lose a frame or cut it off. Then the peer pulls the writes, or breaks the link and gets them on the
next one.

Decision: more than four links are always left to the network thread. Each send releases the GIL, and beside a busy
thread it takes 5 ms to get it back.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from io import FileIO
from operator import attrgetter

import trio

from crdtcache.core.clock import Reading
from crdtcache.core.replica import Replica
from crdtcache.native import compiled, extension
from crdtcache.network.link import PeerConnection
from crdtcache.process.clocks import TimeSource

_IDLE_NS = 1_000_000
_MOST_LINKS = 4
_MOST_BYTES = 16_384
# How often `drain` asks the replica for a frame: once to get it, and once to see that nothing is left. Further frames
# are left to the link's writer task, because making each one may scan the table.
_MOST_POLLS = 2
_is_direct = attrgetter("link.direct")


class Wakeup:
    """Wakes a task of the network thread from any thread, through an eventfd. It needs Linux and the extension.

    Signalling does not release the GIL. Trio's `run_sync_soon`, which is used on other systems, does release it. The
    signalling thread must then wait to get it back from a busy thread, or from the thread that it has just woken.
    """

    IS_AVAILABLE = hasattr(extension, "signal_event") and hasattr(os, "eventfd")

    def __init__(self) -> None:
        self._event = FileIO(os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK))

    def signal(self) -> None:
        """Make `serve` call its function once more. It does nothing after `close`."""
        try:  # noqa: SIM105 - `suppress` would cost as much as the rest
            compiled.signal_event(self._event)
        except ValueError:
            pass

    @trio.lowlevel.enable_ki_protection
    async def serve(self, woken: Callable[[], None]) -> None:
        """Call `woken` after each signal, until this task is cancelled."""
        while True:
            await trio.lowlevel.wait_readable(self._event)
            self._event.read(8)
            woken()

    def close(self) -> None:
        """Close the eventfd. No task may be in `serve`."""
        self._event.close()


class DirectSender:
    """Sends the writes of `replica` in the thread that made them. `lock` is the lock of the replica."""

    def __init__(self, replica: Replica, lock: AbstractContextManager[object], clock: TimeSource) -> None:
        self._replica = replica
        self._lock = lock
        self._clock = clock
        self._sent_ns = 0

    def send(
        self, parked: dict[int, PeerConnection], soon: Callable[[Callable[[], object]], None], *, urgent: bool
    ) -> bool:
        """Send pending frames from the calling thread. Returns False if the network thread must do it instead.

        `parked` has the links whose writer tasks sleep. If a link has too much to send during one `set`, its task is
        woken through `soon`. `urgent` says that the caller is about to wait for an answer, and so has time to send.
        """
        now_ns = time.monotonic_ns()
        if not urgent and now_ns - self._sent_ns < _IDLE_NS:
            return False
        self._sent_ns = now_ns
        with self._lock:
            connections = [*parked.values()]
            if not 0 < len(connections) <= _MOST_LINKS or not all(map(_is_direct, connections)):
                return False
            reading = self._clock.reading()
            for connection in connections:
                if not self.drain(connection, reading, _MOST_BYTES):
                    parked.pop(connection.number, None)
                    soon(connection.parked_writer.unpark)
        return True

    def drain(self, connection: PeerConnection, reading: Reading, most: int) -> bool:
        """Send up to about `most` bytes on a link whose writer task sleeps. The caller holds the replica's lock.

        Returns False if something may be left to send, so that the task must be woken.
        """
        link = connection.link
        for _ in range(_MOST_POLLS):
            if most <= 0 or link.unsent:
                break
            frame = self._replica.poll(connection.number, reading)
            if frame is None:
                return True
            if not (link.direct and link.send_now(frame)):
                connection.made.append(frame)
                break
            most -= len(frame)
        return False
