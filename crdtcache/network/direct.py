"""Sends a write on an idle link from the thread that made it, so that the network thread need not wake up for it.

This happens at most once a millisecond. The next write wakes the network thread, which collects all later ones.
A writer that waits for receipts always sends by itself: it cannot write again before they have come.

A thread sends only while it holds the lock and the writer of the link sleeps. So frames stay in order. An exception of
a signal handler may lose a frame or cut it off. Then the peer pulls the writes, or breaks the link and gets them on the
next one.

Decision: more than four links are left to the network thread. A `set` would take too long.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from operator import attrgetter

from crdtcache.core.clock import Reading
from crdtcache.core.replica import Replica
from crdtcache.network.link import Wire
from crdtcache.process.clocks import TimeSource

__all__ = ["DirectSender"]

_IDLE_NS = 1_000_000
_MOST_LINKS = 4
_MOST_BYTES = 16_384
_is_direct = attrgetter("link.direct")


class DirectSender:
    """Sends the writes of `replica` in the thread that made them. `lock` is the lock of the replica."""

    def __init__(self, replica: Replica, lock: AbstractContextManager[object], clock: TimeSource) -> None:
        self._replica = replica
        self._lock = lock
        self._clock = clock
        self._sent_ns = 0

    def send(self, parked: dict[int, Wire], soon: Callable[[Callable[[], object]], None], *, urgent: bool) -> bool:
        """Send what there is to send on the `parked` links. False if the network thread must do it.

        If a link has more to send than one `set` should, `soon` wakes its writer. `urgent`: the caller waits.
        """
        now_ns = time.monotonic_ns()
        if not urgent and now_ns - self._sent_ns < _IDLE_NS:
            return False
        self._sent_ns = now_ns
        with self._lock:
            wires = [*parked.values()]
            if not 0 < len(wires) <= _MOST_LINKS or not all(map(_is_direct, wires)):
                return False
            reading = self._clock.reading()
            for wire in wires:
                if not self.drain(wire, reading, _MOST_BYTES):
                    parked.pop(wire.number, None)
                    soon(wire.bell.unpark)
        return True

    def drain(self, wire: Wire, reading: Reading, most: int) -> bool:
        """Send up to about `most` bytes for a sleeping writer, under the lock. False if that writer must be woken."""
        link = wire.link
        while most > 0 and not link.unsent:
            frame = self._replica.poll(wire.number, reading)
            if frame is None:
                return True
            if not (link.direct and link.send_now(frame)):
                wire.made.append(frame)
                break
            most -= len(frame)
        return False
