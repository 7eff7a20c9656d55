"""Corrects the wall clock of this replica if the clocks of its peers show that it is wrong.

Each clock is described by its offset (`ClockOffset`): its wall time minus this replica's monotonic time, in ms. That is
constant while both clocks run well. A peer reports its time with each version vector that it sends, and echoes the
monotonic time of our last message. So the round trip is known, and a late message does not look like a slow clock.

- If our wall clock jumps, the jump is ignored until the peers' clocks confirm the new time.
- With two or more peers, we adopt the median of all clocks if ours is more than `max_drift / 2` away from it.
- With one peer, the process that started later adopts the time of the other, as it was when they connected.
- A correction ends when our own clock is within half of that threshold again.

Decision: the median is taken of the uncorrected clocks. With corrected clocks, a wrong time that all have agreed on
would stay for ever, and a new node with a correct clock would adopt it. Our own clock is included in the median.
Otherwise two wrong peers that agree would mislead the oldest of three replicas.

Decision: a correction ends only at half of the threshold that starts one, or if it does not help. With a single
threshold, a clock near it would be corrected and trusted in turns, and each time the replica would have to give its
latest writes new timestamps.

Of two replicas, the older one never adopts the time of the other. But it may still have a correction from a peer that
is gone. It drops that correction if this brings the two clocks closer, because they would otherwise stay apart.

Source: the error of an offset is half the round trip, as in Cristian (1989).
"""

from typing import NamedTuple

from crdtcache.core.clock import MS, Reading
from crdtcache.core.order import slow_clock_ms

_EARLIEST_MS, _LATEST_MS = 1_600_000_000_000, 1 << 46


def offset_of(wall_ms: int, mono_ns: int) -> int:
    """The difference between a wall clock and the own monotonic clock, in ms."""
    return wall_ms - mono_ns // MS


def plausible(wall_ms: int) -> bool:
    """Whether a wall time is after 2020 and not absurdly far ahead. A machine without a battery may boot in 1970."""
    return _EARLIEST_MS < wall_ms < _LATEST_MS


class ClockOffset(NamedTuple):
    """One measurement of a peer's clock, as an offset from the own monotonic clock.

    `plain` is the offset of its uncorrected clock. `used` includes the peer's own correction. `error_ms` bounds the
    error of both at `since_ns`. `moved` is true if the clock has jumped since it was first measured.
    """

    plain: int
    used: int
    error_ms: int
    since_ns: int
    moved: bool = False

    def error_at(self, now_ns: int) -> int:
        """The error of this measurement in ms at `now_ns`. Clocks drift, so it grows by 1 ms each second."""
        return self.error_ms + (now_ns - self.since_ns) // (1_000 * MS)

    def followed_by(self, later: ClockOffset) -> ClockOffset:
        """The more precise of this measurement and `later`. If they disagree, the clock has moved, and `later` wins."""
        error = self.error_at(later.since_ns)
        moved = abs(later.plain - self.plain) > later.error_ms + error
        is_preferred = moved or abs(later.used - self.used) > later.error_ms + error or later.error_ms <= error
        return later._replace(moved=self.moved or moved) if is_preferred else self


class Correction:
    """Corrects this node's wall clock by an offset when it jumps, or disagrees with the clocks of its peers.

    `reason` says why the clock is suspect; "" if it is not.

    `holds` is true while there are peers, so that a jump of the wall clock is ignored until they confirm it.

    `state` is a pair: the wall clock minus the monotonic clock as last seen, by which a jump is noticed, and the ms to
    add to the wall clock. It is one tuple, because many threads read the clock without a lock, and none may see only
    half of an update.
    """

    __slots__ = ("_half", "holds", "jumped_ns", "reason", "state")

    def __init__(self, max_drift_ms: int, reading: Reading) -> None:
        self.state = (offset_of(*reading), 0)
        self.reason = ""
        self.holds = False
        self.jumped_ns = 0  # when the own wall clock last jumped; older measurements of absent peers are ignored
        self._half = slow_clock_ms(max_drift_ms)

    @property
    def ms(self) -> int:
        """The ms to add to the wall clock."""
        return self.state[1]

    def now(self, reading: Reading) -> Reading:
        """Return `reading` with the correction added to its wall time.

        A jump (T4) of the wall clock, as when someone sets the date, is ignored until the peers' clocks show that the
        new time is right. A node without peers follows the jump at once.

        Any thread may call this. Every time that is passed to the replica should come from here.
        """
        wall_ms, mono_ns = reading
        before, ms = self.state
        offset = wall_ms - mono_ns // MS
        if offset != before:
            if self.holds and abs(offset - before) > self._half:
                ms += before - offset
                self.jumped_ns = mono_ns
                self.reason = f"it has jumped by {offset - before:+} ms, which no peer has confirmed yet" if ms else ""
            self.state = offset, ms
        return Reading(wall_ms + ms, mono_ns) if ms else reading

    def trim(self, reading: Reading, their_ms: int, round_trip_ms: int) -> Reading:
        """Remove a small error of a follower's clock, as far as one report of its replica's time proves it.

        Returns the corrected reading. The replica's clock showed `their_ms` within the last `round_trip_ms`, which
        bounds its time now. A clock within these bounds stays as it is, so a late report moves no correct one. Larger
        errors are left to `judge`.

        >>> slow = Reading(950, 0)
        >>> Correction(1_000, slow).trim(slow, their_ms=1_000, round_trip_ms=2).wall_ms
        1001
        """
        latest_ms = their_ms + round_trip_ms + 1  # both numbers are rounded down
        if their_ms <= reading.wall_ms <= latest_ms:
            return reading
        # A slow clock goes to the end of the upstream's millisecond, because it could otherwise stay a fraction behind.
        wall_ms = their_ms + 1 if reading.wall_ms < their_ms else latest_ms
        moved_ms = wall_ms - reading.wall_ms
        if abs(moved_ms) > self._half + 1:
            return reading
        offset, ms = self.state
        self.state = offset, ms + moved_ms
        return Reading(wall_ms, reading.mono_ns)

    def judge(self, peers: list[tuple[bool, ClockOffset]], now_ns: int) -> int:
        """Correct the own clock by the peers' clocks, and return the change of the correction in ms.

        `peers` has, for each peer, whether it started before this replica, and the offset of its clock.
        """
        if not peers:
            return 0
        own, before = self.state
        follows = True
        if len(peers) == 1:
            follows, peer = peers[0]
            plain, used, error = peer.plain, peer.used, peer.error_at(now_ns)
            # Do not follow a peer whose clock has jumped relative to ours: either one may be wrong.
            follows = follows and not peer.moved
        else:
            offsets = sorted([(own, 0), *((peer.plain, peer.error_at(now_ns)) for _, peer in peers)])
            plain, error = offsets[(len(offsets) - 1) // 2]
            used = plain
        ms, corrected_off = before, abs(own + before - plain)
        if abs(own - plain) > self._half + error:
            order = "ahead of" if own > plain else "behind"
            others = f"the median of {len(peers) + 1} clocks" if len(peers) > 1 else "the clock of the only peer"
            self.reason = f"this node is {abs(own - plain) / 1_000:.1f} s {order} {others}"
            # Adopt the peer's time only if ours differs from it by more than twice the error of the measurement. A
            # smaller correction could move our time further from the peer's.
            if follows and abs(own + before - used) > max(self._half, error) + error:
                ms = used - own
            elif not follows and 2 * abs(own - plain) < corrected_off:
                ms = 0
        elif corrected_off > self._half + error or (
            error <= self._half and abs(own - plain) <= max(self._half // 2, corrected_off)
        ):
            ms, self.reason = 0, ""
        self.state = own, ms
        return ms - before
