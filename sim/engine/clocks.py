"""The clocks of a machine: a wall clock with faults (drift, steps, freezes, wrong times), and a correct monotonic one.

The engine has the true time. The wall clock is a line from its last change: `value + elapsed x rate`. A frozen clock
has the rate zero. The monotonic clock has an offset of its own, so that a mix of two machines' clocks shows at once.

Decision: exact integers, so that a clock is the same function on every platform.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

from crdtcache.core.clock import Reading
from sim.engine.timeline import MS

__all__ = ["CLOCK_FAULTS", "EPOCH_MS", "ClockErrors", "MachineClock"]

EPOCH_MS = 1_700_000_000_000
"""The Unix time, in ms, at which every simulated world begins."""

CLOCK_FAULTS = ("step", "jump", "drift", "rogue", "wrong")
"""The kinds of faults that change a wall clock (`faults.KINDS`)."""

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

    def begin(self, now: int, kind: str, amount: int) -> None:
        """A fault of one of the `CLOCK_FAULTS` begins."""
        if kind == "drift":
            self.drift(now, amount)
        else:
            self.step(now, amount)

    def end(self, now: int, kind: str, amount: int) -> None:
        """That fault ends."""
        if kind == "step":
            self.step(now, -amount)
        elif kind != "jump":
            self.drift(now, 0)
            self.set_right(now)

    def _settle(self, now: int) -> None:
        self._base += (now - self._since) * self._rate // _MILLION
        self._since = now
        self._read = (-1, self._read[1])


class ClockErrors:
    """When the processes of one machine have used a time that was further than `tolerated_ms` from true time.

    The plan says when they may (`allowed`), and these spans only narrow that to when they did. A wrong time at any
    other moment excuses nothing: it is noted as `unexplained`.
    """

    def __init__(self, tolerated_ms: float = inf, allowed: Sequence[tuple[float, float]] = ()) -> None:
        self.tolerated_ms = tolerated_ms
        self.allowed = allowed
        self.is_wrong = False
        self.spans: list[tuple[float, float]] = []  # in ms of true time
        self.unexplained: tuple[float, float] | None = None  # the first such moment, and the error then

    def note(self, now_ms: float, error_ms: float, *, stamps_ahead: bool = False) -> None:
        """A process has read its corrected clock. Its stamps may stay ahead after that clock is right again."""
        until_ms = next((last for first, last in self.allowed if first <= now_ms <= last), None)
        if until_ms is None and error_ms > self.tolerated_ms:
            self.unexplained = self.unexplained or (now_ms, error_ms)
        is_wrong = error_ms > self.tolerated_ms or stamps_ahead
        if self.is_wrong and not (is_wrong and now_ms <= self.spans[-1][1]):
            first, last = self.spans[-1]
            self.spans[-1], self.is_wrong = (first, min(last, now_ms)), False
        if is_wrong and not self.is_wrong and until_ms is not None:
            self.spans.append((now_ms, until_ms))
            self.is_wrong = True

    def add(self, begin_ms: float, end_ms: float, allowed: Sequence[tuple[float, float]]) -> None:
        """The writes of this span were given other times. That counts as far as it is `allowed`."""
        common = [(max(begin_ms, first), min(end_ms, last)) for first, last in allowed]
        self.spans[:0] = [(first, last) for first, last in common if first <= last]
