"""Lets the writes of a web request wait briefly for its end, to share one frame with its request for acks.

A timer of the kernel wakes the worker's connection thread if the request takes longer. Setting it wakes nobody.

Decision: writes are held only while that pays. A timer that fires costs more than a frame, so the next writes leave at
once. On a site whose requests go on for long after their writes, about one write in nine is held.
"""

from __future__ import annotations

from io import FileIO
from typing import Final

from crdtcache.native import compiled
from crdtcache.process.platforms import now

_PENALTY: Final = 8  # so many writes make up for one timer that has fired
_MOST_DEBT: Final = 3 * _PENALTY


class HeldWrites:
    """The time by which a worker's unsent writes must leave. Callers hold the node's lock."""

    __slots__ = ("_debt", "timer", "until_s")

    def __init__(self) -> None:
        #: The timer in the epoll of the connection thread. Without one, no write is held.
        self.timer: FileIO | None = None
        #: 0 while no write is held.
        self.until_s = 0.0
        self._debt = 0

    def hold(self, seconds: float) -> bool:
        """Have the unsent writes sent within `seconds`. False if the caller must send them itself."""
        self._debt -= self._debt > 0
        at_s = now()
        if self.timer is None or self._debt >= _MOST_DEBT or 0 < self.until_s <= at_s:
            return False
        if not 0 < self.until_s <= at_s + seconds:
            compiled.set_timer(self.timer, seconds)
            self.until_s = at_s + seconds
        return True

    def extend(self, seconds: float) -> None:
        """The request has ended, and its event loop will send the writes in its next iteration."""
        if self.until_s and self.timer is not None:
            compiled.set_timer(self.timer, seconds)
            self.until_s = now() + seconds

    def end(self, *, by_loop: bool) -> None:
        """The writes are being sent, perhaps by the connection thread."""
        until_s, self.until_s = self.until_s, 0.0
        if until_s > now() and self.timer is not None:
            compiled.set_timer(self.timer, 0)
        elif by_loop:
            self._debt += _PENALTY
