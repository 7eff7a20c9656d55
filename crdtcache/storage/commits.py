"""Tells callers when their changes are on disk (`durability="safe"`).

Each checkpoint has a number. A caller waits for the next one that is taken after its change. So all callers that come
while the disk writes share the next write.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

from crdtcache.errors import NotSaved

__all__ = ["Commits"]

_LONGEST_S = 10.0


class Commits:
    """The numbers of the checkpoints that were taken and saved."""

    def __init__(self) -> None:
        self.wanted = threading.Event()  # a caller waits
        self._turn = threading.Condition(threading.Lock())
        self._taken = self._saved = 0
        self._problem = ""

    def wait(self) -> None:
        """Return when all earlier changes of this thread are on disk. Raises `NotSaved` if they cannot be saved."""
        with self._turn:
            number = self._taken + 1
            self.wanted.set()
            self._turn.wait_for(lambda: self._saved >= number or self._problem, _LONGEST_S)
            if self._saved < number:
                problem = self._problem or f"the disk has not answered for {_LONGEST_S:g} s"
                raise NotSaved(f"the change was made in memory, but it is not on disk: {problem}")

    def ask(self) -> Callable[[], bool]:
        """As `wait`, but it returns a function that says whether the wait is over. A failing disk ends it, too."""
        with self._turn:
            number = self._taken + 1
            self.wanted.set()
        return lambda: self._saved >= number or bool(self._problem)

    def take(self) -> int:
        """The number of the checkpoint that is taken now. Call it under the lock of the node."""
        with self._turn:
            self._taken += 1
            return self._taken

    def save(self, number: int) -> None:
        """This checkpoint is on disk, and all earlier ones."""
        with self._turn:
            self._saved, self._problem = number, ""
            self._turn.notify_all()

    def fail(self, problem: str) -> None:
        """Nothing can be saved until the next `save`."""
        with self._turn:
            self._problem = problem
            self._turn.notify_all()
