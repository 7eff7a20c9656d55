"""Keeps a worker from showing outdated values while the successor of its replica bootstraps.

The successor has values from its disk and from the workers' queues before it has the deletes that followed them. The
rule is "takeover" (N13).
"""

from __future__ import annotations

from typing import Final

from crdtcache.core.clock import COUNTER_BITS, MS, NEVER, Reading
from crdtcache.core.entry import GHOST, LIVE, STAMP, STATE, VALUE, Entry, Key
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
        """`entry` during the takeover. A value from before the loss becomes a ghost, as if it had been evicted.

        Lookups then miss, but the key can still be touched or incremented, and a lock renewed.
        """
        if entry[STATE] != LIVE or entry[STAMP] > self._lost_stamp or is_tag(key):
            return entry
        return (*entry[:STATE], GHOST, number_of(entry[VALUE]))
