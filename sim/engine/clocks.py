"""The clocks of a machine: a wall clock with faults (drift, steps, freezes, wrong times), and a correct monotonic one.

The engine has the true time. The wall clock is a line from its last change: `value + elapsed x rate`. A frozen clock
has the rate zero. The monotonic clock has an offset of its own, so that a mix of two machines' clocks shows at once.

Decision: exact integers, so that a clock is the same function on every platform.
"""

from __future__ import annotations

from math import inf

from crdtcache.core.clock import Reading
from sim.engine.timeline import MS

__all__ = ["EPOCH_MS", "ClockErrors", "MachineClock"]

EPOCH_MS = 1_700_000_000_000
"""The Unix time, in ms, at which every simulated world begins."""

_MILLION = 1_000_000


class MachineClock:
    """The clocks of one machine. They outlive its processes."""

    __slots__ = ("_base", "_mono", "_rate", "_read", "_since")

    def __init__(self, number: int, offset_ms: int = 0, drift_ppm: int = 0) -> None:
        self._since = 0
        self._base = (EPOCH_MS + offset_ms) * MS
        self._rate = _MILLION + drift_ppm
        self._mono = (number + 1) * 7_777 * 1_000 * MS
        self._read: tuple[int, Reading] = (-1, Reading(0, 0))  # cached, because an instant is read many times

    def reading(self, now: int) -> Reading:
        """Both clocks at true time `now` (ns)."""
        if self._read[0] == now:
            return self._read[1]
        wall = (self._base + (now - self._since) * self._rate // _MILLION) // MS
        self._read = now, Reading(wall, self._mono + now)
        return self._read[1]

    def true_ns(self, mono_ns: int) -> int:
        """The true time at which the monotonic clock shows `mono_ns`."""
        return mono_ns - self._mono

    def error_ms(self, now: int) -> int:
        """How far the wall clock is ahead of true time. This does not count as a reading."""
        return (self._base + (now - self._since) * self._rate // _MILLION) // MS - (EPOCH_MS + now // MS)

    def step(self, now: int, by_ms: int) -> None:
        """Set the wall clock forward by `by_ms`."""
        self._settle(now)
        self._base += by_ms * MS

    def set_right(self, now: int) -> None:
        """Set the wall clock to the true time."""
        self._settle(now)
        self._base = EPOCH_MS * MS + now

    def drift(self, now: int, ppm: int) -> None:
        """From now on the clock gains `ppm` microseconds per second; -1,000,000 freezes it."""
        self._settle(now)
        self._rate = _MILLION + ppm

    def _settle(self, now: int) -> None:
        self._base += (now - self._since) * self._rate // _MILLION
        self._since = now
        self._read = (-1, self._read[1])


class ClockErrors:
    """When the processes of one machine have used a time that was further than `tolerated_ms` from true time.

    A wrong clock of the plan may mislead any node, or none. These spans narrow what it excuses to the nodes that it
    has misled. `tolerated_ms` is finite only if the plan has a wrong clock, so they excuse nothing by themselves.
    """

    def __init__(self) -> None:
        self.tolerated_ms = inf
        self.is_wrong = False
        self.spans: list[tuple[float, float]] = []  # in ms of true time; the last one is open while `is_wrong`

    def note(self, now_ms: float, error_ms: float) -> None:
        """A process has read its corrected clock."""
        was_wrong, self.is_wrong = self.is_wrong, error_ms > self.tolerated_ms
        if self.is_wrong and not was_wrong:
            self.spans.append((now_ms, inf))
        elif was_wrong and not self.is_wrong:
            self.spans[-1] = self.spans[-1][0], now_ms

    def add(self, begin_ms: float, end_ms: float) -> None:
        """The writes of this span were given other times."""
        self.spans.insert(0, (begin_ms, end_ms))
