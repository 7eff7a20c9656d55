"""Keeps a worker from showing outdated values while the successor of its replica bootstraps.

The successor has values from its disk and from the workers' queues before it has the deletes that followed them. The
rule is "takeover" (N13).
"""

from __future__ import annotations

from typing import Final

from crdtcache.core.clock import COUNTER_BITS, MS, NEVER, Reading
from crdtcache.core.entry import AS_OF, GHOST, LIVE, STAMP, STATE, VALUE, Entry, Key, dead_entry, is_pinned
from crdtcache.core.map.counter_value import number_of
from crdtcache.core.map.internal_keys import is_tag
from crdtcache.timeouts import TIMEOUTS

_LONGEST_NS: Final = round(TIMEOUTS.bootstrap_s * 1_000) * MS


class Takeover:
    """The time from the loss of a ready upstream until the next one is authoritative, or has taken too long."""

    def __init__(self) -> None:
        self.is_under_way = False  # it is read without the lock
        self._lost_stamp = 0  # only the values with later stamps were written after the loss
        self._ends_ns = NEVER

    def begin(self, last_stamp: int, reading: Reading) -> None:
        """Note the loss of an upstream. `last_stamp` is the latest one that this follower has made or seen."""
        self._lost_stamp = max(last_stamp, (reading.wall_ms << COUNTER_BITS) - 1)
        self._ends_ns = NEVER
        self.is_under_way = True

    def note_welcome(self, reading: Reading) -> None:
        """Start the time that the successor has for its bootstrap."""
        self._ends_ns = reading.mono_ns + _LONGEST_NS

    def is_overdue(self, reading: Reading) -> bool:
        """Whether that time is over."""
        return reading.mono_ns >= self._ends_ns

    def end(self) -> None:
        """Show all entries again."""
        self.is_under_way = False

    def shown(self, key: Key, entry: Entry) -> Entry:
        """`entry` as lookups may see it during the takeover: without a value that may be outdated."""
        if entry[STATE] not in (LIVE, GHOST) or entry[STAMP] > self._lost_stamp:
            return entry
        if is_tag(key):  # new values need its version
            return entry
        number = number_of(entry[VALUE])
        may_be_counter = number is not None and entry[AS_OF] == entry[STAMP]
        if is_pinned(entry) or may_be_counter:  # a ghost has enough to renew a lock, or to go on counting
            return (*entry[:STATE], GHOST, number)
        return dead_entry(0, 0, as_of=entry[AS_OF])
