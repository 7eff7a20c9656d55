"""A5: loads from a source that shows a change only after a delay, such as a database replica.

    0 s   a row changes, and its key is invalidated in all regions
    1 s   a far region misses, and reads the old row from its replica     with source_lag=3, it is kept until 3 s
    3 s   the next miss reads the new row                                 it is kept for its whole time to live

Decision: the load counts as begun `lag_ms` earlier, because that is the state which the source shows. So a change that
is still on its way beats the result, and a result within the lag is as of the change itself. The time of the change
thus survives any number of reloads without a field of its own, and no load looks like a change to the next one.

The methods run under the lock of the node.
"""

from __future__ import annotations

from typing import NamedTuple

from crdtcache.cache.backend import Backend
from crdtcache.config.units import Seconds, span_ms
from crdtcache.core.clock import COUNTER_BITS, STEP, stamp_ms
from crdtcache.core.entry import Key
from crdtcache.errors import ConfigError
from crdtcache.tuning import Tuning
from crdtcache.values.tagged import Marks

__all__ = ["SourceLag", "checked_lag_ms"]


class SourceLag(NamedTuple):
    """The lag of the source of one load."""

    #: How long after a change the source may still show the former state.
    lag_ms: int
    #: When the load began, in Unix ms.
    began_ms: int

    def as_of(self, backend: Backend, key: Key, as_of: int) -> int:
        """The time by which the result is ordered, in the place of `as_of`. It stays above all known changes."""
        if not self.lag_ms:
            return as_of
        shown = max(0, self.began_ms - self.lag_ms - backend.tuning.max_drift_ms) << COUNTER_BITS
        return min(as_of, max(shown, backend.latest(key)) | (STEP - 1))

    def expiry(self, backend: Backend, key: Key, marks: Marks, expires_at: int) -> int:
        """When the result expires, in the place of `expires_at` (0: never)."""
        changed = max(map(backend.latest, (key, *(mark[0] for mark in marks))))
        trusted_ms = stamp_ms(changed) + self.lag_ms
        if not self.lag_ms or self.began_ms >= trusted_ms:
            return expires_at
        return min(expires_at or trusted_ms, trusted_ms)


def checked_lag_ms(lag: Seconds, tuning: Tuning) -> int:
    """The ms of a `source_lag=`. Raises `ConfigError`, the caller's fault."""
    lag_ms = span_ms(lag, "source_lag")
    if lag_ms > tuning.load_ms():
        raise ConfigError(
            f"source_lag={lag!r}: the limit is {tuning.load_ms() / 1_000:g} s, because deletes are forgotten later on. "
            f"For more, give all nodes tuning=Tuning(min_dead_age_ms={2 * lag_ms})"
        )
    return lag_ms
