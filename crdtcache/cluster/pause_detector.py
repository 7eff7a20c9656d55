"""Whether a node is behind after a pause, at the cost of one clock read. The rule is in `core.members.pauses`.

The calling thread must find that out by itself, because it may run before the network thread does.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from crdtcache.core.members.pauses import Pauses
from crdtcache.process.clocks import TimeSource

__all__ = ["PauseDetector"]

_TRUSTED_S: Final = 0.1  # far shorter than a pause


class PauseDetector:
    """The pauses of one node. `runs`: whether its network is up."""

    __slots__ = ("_clock", "_current_s", "_pauses", "_runs")

    def __init__(self, pauses: Pauses, clock: TimeSource, runs: Callable[[], bool]) -> None:
        self._pauses = pauses
        self._clock = clock
        self._runs = runs
        self._current_s = 0.0  # when it was last found not to be behind; Unix time, which includes a suspension

    def is_behind(self) -> bool:
        """Whether the node was paused, and has not caught up yet. Takes no lock."""
        at = time.time()
        if 0.0 <= at - self._current_s < _TRUSTED_S:
            return False
        if self._pauses.is_behind(self._clock.reading().mono_ns) and self._runs():
            return True
        self._current_s = at
        return False
