"""Calls that interrupt a change of the same thread: from a `__del__`, or from a signal handler.

The garbage collector may run a finalizer at any allocation, also while this thread holds the lock of a node. Waiting
for that lock would be a deadlock, so the thread may take it again. A lookup then reads the map as it is. A change is
postponed until the interrupted one has ended, and returns the result for a key that is not here.

Decision: postponed, not refused. Python prints an exception in a `__del__` and drops it, and the write would be lost.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable

__all__ = ["Postponed"]

log = logging.getLogger("crdtcache")


class Postponed:
    """The postponed calls, in order. `owned`: returns whether the calling thread holds the lock already."""

    __slots__ = ("_catching_up", "calls", "owned")

    def __init__(self, owned: Callable[[], bool]) -> None:
        self.owned = owned
        self.calls: deque[Callable[[], object]] = deque()
        self._catching_up = False

    def __bool__(self) -> bool:
        return bool(self.calls)

    def renew(self) -> None:
        """In a forked child: forget the thread that made the calls. The calls themselves are still to be made."""
        self._catching_up = False

    def add(self, call: Callable[[], object]) -> None:
        """Postpone `call`."""
        self.calls.append(call)

    def catch_up(self) -> None:
        """Make all postponed calls, unless this call interrupts one of them. Their errors are logged."""
        if self._catching_up:
            return  # each call ends here; one loop makes them all
        self._catching_up = True
        try:
            while self.calls and not self.owned():
                call = self.calls.popleft()
                try:
                    call()
                except Exception:
                    log.exception("a call of a finalizer or signal handler failed")
        finally:
            self._catching_up = False
