"""The numbers of the protocol in one frozen `Tuning`, each with its unit and its meaning.

Decision: one flat record instead of a dozen constructor arguments in several modules. Rules about two numbers are
checked here, once. The error names the rule that would be broken.
"""

from __future__ import annotations

import warnings
from dataclasses import InitVar, dataclass, fields

from crdtcache.errors import ConfigError

__all__ = ["LARGEST_FRAME", "LONGEST_KEY", "Tuning"]

LARGEST_FRAME = 262_144
"""The bytes of a frame that every node accepts. It is no setting, so that nodes may differ in all settings."""

LONGEST_KEY = 1_024
"""The encoded bytes of a key. Longer keys are replaced by short ones, which have to be the same on every node."""


class _Fixed(int):
    """The default of a deprecated argument. It reads as the limit in force, and passing it on causes no warning."""

    __slots__ = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Tuning:
    """The numbers of the protocol. All members of a cluster should use the same.

    Times are ms, sizes bytes, unless a comment says otherwise. Raises `ConfigError` for a value out of range and for
    combinations that would break a rule.

    >>> Node(tuning=Tuning(keepalive_ms=500)).running
    False
    """

    # pushing
    frame_bytes: int = 65_536  # the size of a sent frame; larger ones batch better, smaller ones delay probes less
    graft_delay_ms: int = 100  # a missing slice is pulled after this time
    context_ms: int = 500  # between context messages; a lost push is noticed within this time
    keepalive_ms: int = 1_000  # an idle link sends a keepalive this often
    silent_ms: int = 3_000  # a link that is silent for so long is closed; > 2 x keepalive_ms
    full_mesh: int = 64  # up to so many members are all linked; above it, only those that exchange writes
    star_members: int = 24  # in a region of up to so many, one member sends to all; in a larger one, a tree
    fan_out: int = 8  # of that tree
    log_records: int = 131_072  # recent writes kept for slices, all origins together
    dots_per_origin: int = 4_096  # accounted versions beyond a frontier
    # sessions
    window_entries: int = 512  # entries per window of a streamed map; the lock is held for one window
    windows_in_flight: int = 4  # unanswered windows per session; four times as many during a bootstrap
    compare_ms: int = 10_000  # between comparisons of digests with a random member of the region
    compare_remote_ms: int = 30_000  # the same with a remote one
    list_entries: int = 16  # a branch with so few entries on both sides is listed; 64 sends twice the bytes
    session_leaves: int = 512  # branches listed in one session; at least 16
    session_bytes: int = 1_048_576  # sent in one session by each side, without streamed entries
    session_idle_ms: int = 10_000  # a session without progress for so long ends
    busy_ms: int = 1_000  # the mean wait after BUSY, about; at random up to twice as long
    # data
    max_drift_ms: int = 1_000  # a stamp further ahead is parked; above the clock error of healthy hosts
    reject_ms: int = 60_000  # a stamp further ahead is rejected and its link closed
    max_frame_age_ms: int = 60_000  # an older frame is discarded; a stalled link must not replay the past
    min_dead_age_ms: int = 120_000  # a tombstone is kept at least this long; > 2 x max_frame_age_ms
    gc_hold_ms: int = 3_600_000  # tombstones wait so long for a member that is down
    fold_ms: int = 86_400_000  # parts of a counter that were not written for so long are added up in one
    dead_share: float = 0.10  # of the index, for tombstones that wait for a member beyond gc_hold_ms
    inline_bytes: int = 32_768  # a larger value is fetched in chunks of this size, after its write
    # membership
    probe_ms: int = 1_000  # others are asked if a member of the own region is silent for so long + timeout
    probe_remote_ms: int = 5_000  # the same of a member elsewhere
    probe_timeout_ms: int = 200  # at least, and 3 x the round trip
    probe_timeout_remote_ms: int = 1_000  # the same of a member elsewhere
    helpers: int = 3  # members that are asked about one that has fallen silent
    suspect_ms: int = 4_000  # the least time that a suspect has to refute; x log10 of the members
    forget_ms: int = 7_776_000_000  # members that are gone are kept so long, with addresses and rows (90 days)
    origins: int = 4_096  # rows of processes; above it, rows of processes that ended first are pruned
    # links
    dial_timeout_ms: int = 1_000  # for a TCP connection; up to four times as long after a failure
    redial_ms: int = 1_000  # the cap of the back-off in the first redial_patience_ms
    redial_patience_ms: int = 600_000
    redial_slow_ms: int = 60_000  # the cap afterwards
    # housekeeping
    sweep_ms: int = 100  # how late an expiry event may be
    step_entries: int = 512  # entries handled per step of clearing, collecting and evicting
    # deprecated and ignored
    key_bytes: InitVar[int] = _Fixed(LONGEST_KEY)  # noqa: RUF009 - an int is immutable
    max_frame_bytes: InitVar[int] = _Fixed(LARGEST_FRAME)  # noqa: RUF009

    def __post_init__(self, key_bytes: int, max_frame_bytes: int) -> None:
        for name, given, why in (
            ("key_bytes", key_bytes, "keys may have any length"),
            ("max_frame_bytes", max_frame_bytes, f"every node accepts frames of {LARGEST_FRAME} bytes"),
        ):
            if not isinstance(given, _Fixed):
                warnings.warn(f"Tuning({name}=) is deprecated and ignored: {why}", DeprecationWarning, stacklevel=3)
        for field in fields(self):
            number = getattr(self, field.name)
            if number <= 0:
                raise ConfigError(f"tuning {field.name}={number!r}: must be positive")
        for smaller, factor, larger, why in (
            ("max_frame_age_ms", 2, "min_dead_age_ms", "a delayed frame could bring a forgotten entry back"),
            ("keepalive_ms", 2, "silent_ms", "a healthy idle link would be closed"),
            ("max_drift_ms", 1, "reject_ms", "nothing could be parked"),
            ("inline_bytes", 1, "frame_bytes", "a value would not fit a frame"),
        ):
            low, high = getattr(self, smaller), getattr(self, larger)
            if low * factor > high:
                raise ConfigError(f"tuning {larger}={high} must be at least {factor} x {smaller}={low}: {why}")
        if not 4_096 <= self.frame_bytes <= LARGEST_FRAME // 4:
            raise ConfigError(f"tuning frame_bytes={self.frame_bytes}: from 4096 to {LARGEST_FRAME // 4}")
        if self.frame_bytes < self.inline_bytes + LONGEST_KEY + 256:
            raise ConfigError(
                f"tuning inline_bytes={self.inline_bytes}: with its key it must fit frame_bytes={self.frame_bytes}"
            )
        if self.session_leaves < 16:
            raise ConfigError(f"tuning session_leaves={self.session_leaves}: at least 16, the children of one branch")
        if self.forget_ms < self.least_prune_ms():
            raise ConfigError(
                f"tuning forget_ms={self.forget_ms} must be at least gc_hold_ms + 2 x min_dead_age_ms = "
                f"{self.least_prune_ms()}: deletes by members that are gone could be missed"
            )
        if self.dead_share >= 1:
            raise ConfigError(f"tuning dead_share={self.dead_share}: a share below 1")

    def load_ms(self) -> int:
        """The longest load that is ordered by its beginning. Tombstones are kept for longer than that."""
        return self.min_dead_age_ms // 2

    def least_prune_ms(self) -> int:
        """The least age of a row that is pruned. The deletes of its process are collected by then."""
        return self.gc_hold_ms + 2 * self.min_dead_age_ms
