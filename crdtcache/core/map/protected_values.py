"""V6: the values whose use was lately shared. Eviction passes over them until their next use is due.

Decision: each replica protects them for a time. A sender cannot know how fast another replica turns over its memory.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

from crdtcache.core.clock import MS
from crdtcache.core.entry import Key
from crdtcache.core.table.table import Table

PROTECTED_MS: Final = 120_000
"""Twice the interval at which the reads of a session are shared, because the next read may come late."""

_OTHERS: Final = 2  # even a tiny table needs room for its newest value, and for the last unused one, which stays (V1)


class ProtectedValues:
    """The protected values of `table`. They take at most half of the limit that it has reached."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._uses: OrderedDict[Key, tuple[int, int]] = OrderedDict()  # the end in ns, and the size of the value
        self._bytes = 0

    def __bool__(self) -> bool:
        return bool(self._uses)

    def add(self, key: Key, now_ns: int) -> None:
        """Protect the value of `key`, which is stored or on its way."""
        self._record(key, now_ns + PROTECTED_MS * MS)
        self._uses.move_to_end(key)
        while len(self._uses) > len(self._table.entries) or self._has_ended(now_ns):
            self._drop_earliest()

    def spares(self, key: Key, now_ns: int) -> bool:
        """Whether the value of `key`, which is the next to be evicted, must stay."""
        if key in self._uses:
            self._record(key, self._uses[key][0])  # the value may have arrived or grown since
        while self._uses and (self._has_ended(now_ns) or self._are_too_many()):
            self._drop_earliest()
        return key in self._uses

    def _record(self, key: Key, end_ns: int) -> None:
        size = self._table.budget.size_of(key, self._table.entries[key])
        _, former_size = self._uses.get(key, (0, 0))
        self._uses[key] = end_ns, size
        self._bytes += size - former_size

    def _drop_earliest(self) -> None:
        _, (_, size) = self._uses.popitem(last=False)
        self._bytes -= size

    def _has_ended(self, now_ns: int) -> bool:
        end_ns, _ = next(iter(self._uses.values()))
        return end_ns <= now_ns

    def _are_too_many(self) -> bool:
        budget = self._table.budget
        evictable = budget.live - budget.pins - len(self._table.sums) - _OTHERS
        if not budget.crowded():
            return 2 * len(self._uses) > evictable
        return len(self._uses) >= evictable or 2 * self._bytes > budget.value_bytes - budget.pin_bytes
