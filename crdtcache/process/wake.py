"""The object that a write wakes: the driver, or until the first use of a forked node, a substitute.

Decision: an object with a flag instead of an event. A write reads one attribute, and calls `wake` only if the driver
sleeps.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

__all__ = ["Waiter", "Wakeable"]


class Wakeable(Protocol):
    """The driver, as far as a write needs it."""

    asleep: bool

    def wake(self) -> None:
        """There may be something to send."""
        ...

    def flush(self) -> None:
        """Wake the driver for a caller that is about to wait for the answer. If possible, its own thread sends."""
        ...

    def soon(self, call: Callable[[], object]) -> None:
        """Make this call in the driver's own thread, between two steps. Safe in a finalizer."""
        ...


class Waiter:
    """Stands in for a driver that does not run yet: the first write calls `wake`, which starts it."""

    asleep = True

    def __init__(self, wake: Callable[[], None]) -> None:
        self.wake = self.flush = wake

    def soon(self, call: Callable[[], object]) -> None:
        """Do nothing: the next change makes the postponed calls."""
