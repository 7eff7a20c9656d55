"""A clock that the test moves forward for all its processes at once."""

import mmap
import time
from pathlib import Path

HOUR = 3_600
_NS = 1_000_000_000


class SharedClock:
    """Shifts the functions of `time` by the number of seconds in `file`, for the rest of this process.

    `Node(clock=...)` would not do, because a replica process refuses it.
    """

    def __init__(self, file: Path) -> None:
        self.file = file
        with file.open("a+b") as opened:
            opened.truncate(8)
            self._shift = shift = memoryview(mmap.mmap(opened.fileno(), 8)).cast("q")
        wall_ns, monotonic_ns = time.time_ns, time.monotonic_ns
        time.time_ns = lambda: wall_ns() + shift[0] * _NS
        time.monotonic_ns = lambda: monotonic_ns() + shift[0] * _NS
        time.time = lambda: time.time_ns() / _NS

    def pass_an_hour(self) -> None:
        self._shift[0] += HOUR
