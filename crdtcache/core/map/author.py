"""The interface through which the map's components make local writes."""

from __future__ import annotations

from typing import Protocol

from crdtcache.core.clock import Clock, Reading
from crdtcache.core.entry import Entry, Key
from crdtcache.tuning import Tuning


class Author(Protocol):
    """A writer that takes its stamps from `clock`, and writes as `origin`."""

    origin: int
    clock: Clock
    tuning: Tuning

    def write(self, key: Key, entry: Entry, old: Entry | None, reading: Reading) -> None:
        """Store and log an own write. It replaces `old`, the entry that is stored."""
