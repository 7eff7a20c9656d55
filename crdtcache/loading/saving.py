"""Stores the value that a function has saved in a database: at once, or after the commit of its transaction."""

from __future__ import annotations

import functools
from collections.abc import Hashable

from crdtcache.cache.loads import Loads
from crdtcache.config.units import Default, Seconds
from crdtcache.core.entry import Value
from crdtcache.core.wire.regional import home_of
from crdtcache.loading.rechecks import later
from crdtcache.loading.transactions import Transaction, at_end
from crdtcache.values.tagged import Marks

__all__ = ["Saving"]


class Saving:
    """One save of `key` by the function `name`, made before the database changes. `marks`: None to only invalidate."""

    __slots__ = ("_as_of", "_cache", "key", "marks", "name")

    def __init__(self, cache: Loads, name: str, key: Hashable, marks: Marks | None) -> None:
        # Saves of a regional key in two regions write two entries, so nothing could order them.
        self._cache, self.name, self.key, self.marks = cache, name, key, marks if home_of(key) is None else None
        self._as_of = cache.began(key, writes=True)

    def finish(
        self, stored: Value, ttl: Seconds | Default | None, stale_ms: int, transactions: tuple[Transaction, ...]
    ) -> None:
        """Store the value, as `encoded` returned it. The key is deleted instead if it has changed meanwhile."""
        cache, key = self._cache, self.key
        store, delete = (
            functools.partial(self._store, stored, ttl, stale_ms),
            functools.partial(cache.mapping.delete, key),
        )
        at_end(transactions, cache, key, delete, store if cache.latest(key) < self._as_of else None)
        if not transactions:
            store()
            return
        try:
            delete()
        finally:  # the transaction holds the lock of the row, so the next writer of the key begins after this time
            self._as_of = cache.began(key, writes=True)

    def _store(self, stored: Value, ttl: Seconds | Default | None, stale_ms: int) -> None:
        cache, key, marks = self._cache, self.key, self.marks
        if marks is None or not cache.put_loaded(key, stored, ttl, self._as_of, stale_ms, writes=True, marks=marks):
            cache.mapping.delete(key)
        elif cache.is_member:
            later(functools.partial(self._recheck, cache.began(key, writes=True)))

    def _recheck(self, stored_at: int) -> None:
        if self._as_of < self._cache.latest(self.key) < stored_at:
            self._cache.mapping.delete(self.key)
