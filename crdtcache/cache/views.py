"""Views of a cache: `values()` and `items()`, which do not count as a use of the entries that they show.

Decision: the views peek at one key after the other. Those of `collections.abc` would look each key up as a user does,
and reverse the order of eviction. Keys that are removed during an iteration are left out.
"""

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from typing import Any, TypeVar, cast

from crdtcache.config.units import MISSING

__all__ = ["Items", "Values"]

K = TypeVar("K")
V = TypeVar("V")


class Values(ValuesView[V]):
    """Values without use of them: no recency, no statistics."""

    __slots__ = ()
    _mapping: Any  # with `peek`

    def __iter__(self) -> Iterator[V]:
        for _, value in self._mapping.items():  # noqa: PERF102 - this is values()
            yield value

    def __contains__(self, value: object) -> bool:
        return any(found is value or found == value for found in self)


class Items(ItemsView[K, V]):
    """Items without use of them: no recency, no statistics. `prefetched`: as in `Reader`."""

    __slots__ = ("_prefetched",)
    _mapping: Any

    def __init__(self, mapping: Mapping[K, V], prefetched: Callable[[Iterable[K]], Iterable[K]]) -> None:
        super().__init__(mapping)
        self._prefetched = prefetched

    def __iter__(self) -> Iterator[tuple[K, V]]:
        for key in self._prefetched(self._mapping):
            value = self._mapping.peek(key, MISSING)
            if value is not MISSING:
                yield key, value

    def __contains__(self, item: object) -> bool:
        key, value = cast("tuple[K, V]", item)
        found = self._mapping.peek(key, MISSING)
        return found is value or (found is not MISSING and found == value)
