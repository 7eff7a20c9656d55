"""The queues in which dead entries wait until they may be forgotten (`gc.tombstones.collect`)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain, islice

from crdtcache.core.clock import MS, Reading, stamp_ms
from crdtcache.core.entry import DEAD, EXPIRES, STAMP, STATE, Entry, Key
from crdtcache.tuning import Tuning

__all__ = ["Tombstones"]


class Tombstones:
    """The keys of all dead entries, each with the monotonic time at which it died here. Each queue is in that order."""

    def __init__(self, tuning: Tuning) -> None:
        self._tuning = tuning
        self.deleted: dict[Key, int] = {}
        self.lapsed: dict[Key, int] = {}
        self.aged: dict[Key, int] = {}  # entries that had been dead for long when they came here
        self.queues = self.aged, self.lapsed, self.deleted  # in the order in which they are forgotten

    def __len__(self) -> int:
        return sum(map(len, self.queues))

    def __iter__(self) -> Iterator[Key]:
        return chain(self.aged, self.deleted, self.lapsed)

    def follow(self, key: Key, entry: Entry | None, reading: Reading) -> None:
        """Update the queues after a tombstone was stored or replaced.

        A tombstone that was older than `min_dead_age` when it came here does not wait that long again. Otherwise
        short-lived processes would hand it to each other, and none would ever collect it.
        """
        for queue in self.queues:
            queue.pop(key, None)
        if entry is not None and entry[STATE] == DEAD:
            expires, tuning = entry[EXPIRES], self._tuning
            old = reading.wall_ms - (expires or stamp_ms(entry[STAMP])) > tuning.min_dead_age_ms + tuning.max_drift_ms
            (self.aged if old else self.lapsed if expires else self.deleted)[key] = reading.mono_ns

    def ripe_ns(self, now_ns: int) -> int:
        """When the first of the entries that have died, or die from now on, is old enough to be forgotten."""
        since = [at for queue in (self.lapsed, self.deleted) for at in islice(queue.values(), 1)]
        return min(since, default=now_ns) + self._tuning.min_dead_age_ms * MS

    def rebuild(self, entries: Mapping[Key, Entry], now_ns: int) -> None:
        """Queue exactly the dead ones of `entries`. One that was not queued yet died at `now_ns`."""
        aged = dict(self.aged)
        since = {**aged, **self.lapsed, **self.deleted}
        for queue in self.queues:
            queue.clear()
        dead = {key: since.get(key, now_ns) for key, entry in entries.items() if entry[STATE] == DEAD}
        for key in sorted(dead, key=dead.__getitem__):
            (self.aged if key in aged else self.lapsed if entries[key][EXPIRES] else self.deleted)[key] = dead[key]
