"""Finds the keys that are looked up most, from a sample of the lookups.

A few times a second, a `Sample` takes the place of the dict that lookups use, and notes the next 16 keys. Then the
dict comes back. So all other lookups cost what they did before.

Decision: no counter in `get`. Counting one hit in 256 there made every hit slower.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from heapq import nlargest
from typing import Any

from crdtcache.core.entry import Entry

__all__ = ["AT_ONCE", "PAUSE_NS", "HotKeys", "Sample"]

AT_ONCE = 16  # lookups in one sample
PAUSE_NS = 100_000_000  # between the beginnings of two samples
_HALVED_NS = 30_000_000_000  # after this time, a count is half as much


class HotKeys:
    """How often each key was in a sample lately. `note` may be called by any thread without a lock."""

    def __init__(self) -> None:
        self._counts: dict[Any, int] = {}
        self._begun_ns = self._halved_ns = 0

    def note(self, key: object) -> None:
        """A lookup of `key` was in the sample."""
        self._counts[key] = self._counts.get(key, 0) + 1  # two threads may count one lookup less

    def is_due(self, now_ns: int) -> bool:
        """Whether the next sample may begin now, in monotonic nanoseconds. Also lets the old counts fade."""
        if now_ns - self._begun_ns < PAUSE_NS:
            return False
        self._begun_ns = now_ns
        if now_ns - self._halved_ns >= _HALVED_NS:
            self._halved_ns = now_ns
            self._counts = {key: count // 2 for key, count in list(self._counts.items()) if count > 1}
        return True

    def top(self, limit: int) -> list[tuple[Any, float]]:
        """The `limit` most frequent keys, each with its share of all lookups."""
        counts = list(self._counts.items())
        total = sum(count for _, count in counts)
        return [(key, count / total) for key, count in nlargest(limit, counts, key=lambda found: found[1])]


class Sample(dict[Any, Entry]):
    """Stands in for `young`, the dict of a lookup. After a few lookups it calls `end`, which must take it away."""

    __slots__ = ("_end", "_left", "_note", "_young")

    def __init__(self, young: Mapping[Any, Entry], note: Callable[[object], None], end: Callable[[], None]) -> None:
        super().__init__()
        self._young = young
        self._note = note
        self._end = end
        self._left = AT_ONCE

    def __getitem__(self, key: object) -> Entry:
        self._note(key)
        self._left -= 1
        if self._left <= 0:
            self._end()
        return self._young[key]

    def get(self, key: object, default: Any = None) -> Any:
        """As the dict does it; this is no use of the key."""
        return self._young.get(key, default)
