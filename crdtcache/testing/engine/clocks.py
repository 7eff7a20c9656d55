"""The clocks of a simulated host. Each method takes `now`, the true time in ns."""

from crdtcache.core.clock import Reading
from crdtcache.testing.engine.timeline import MS, SECOND

EPOCH_MS = 1_700_000_000_000
"""The Unix time, in ms, at which every simulated world begins."""


class HostClock:
    """The monotonic clock of each host has an offset of its own, so that a mix of two hosts' clocks shows at once."""

    def __init__(self, number: int) -> None:
        #: How far the wall clock is ahead of the true time.
        self.skew_ms = 0
        self._mono_ns = (number + 1) * 7_777 * SECOND

    def reading(self, now: int) -> Reading:
        """Both clocks."""
        return Reading(self.wall_ns(now) // MS, self.mono_ns(now))

    def wall_ns(self, now: int) -> int:
        """The wall clock, as Unix time."""
        return (EPOCH_MS + self.skew_ms) * MS + now

    def mono_ns(self, now: int) -> int:
        """The monotonic clock."""
        return self._mono_ns + now
