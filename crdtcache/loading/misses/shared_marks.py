"""The marks that a large batch has learned are stored once, and checked once in each call.

Any result of a batch may depend on anything that its function used, so each needs all the marks. With a tag for each
id, a copy in each result would be quadratic: 6 MB for 400 tiny values. So the marks go into one hidden entry, the list,
and each result gets one shared mark that names it. If the list is lost, the results are misses.

Plain lookups and conditions follow a shared mark too, but check its whole list for each key. To earlier releases it is
an invalid mark, so they have a miss.
"""

from __future__ import annotations

from collections.abc import Hashable
from operator import itemgetter
from typing import Final

import xxhash

from crdtcache.cache.special_marks import NO_LIST, SHARED, is_shared, list_key
from crdtcache.cache.tags import VOID
from crdtcache.core.entry import Key
from crdtcache.errors import ValueTooLarge
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.loading.results import suppress_not_saved
from crdtcache.loading.transactions.tracking import has_changed
from crdtcache.values.tag_envelope import Marks

#: If a batch has more ids and more learned marks than this, the marks are stored once in a separate entry, and not
#: copied into each result.
MOST_COPIED: Final = 32
#: How much longer the entry with a batch's list of marks lives than the batch's results. They are stored a little
#: later, and would become misses if the list expired first.
_SLACK_MS: Final = 60_000

Mark = tuple[Key, int, int]


class SharedMarks:
    """The lists of marks that one call has read or made, with the results of their checks."""

    __slots__ = ("_cache", "_changed", "_lists", "_verdicts")

    def __init__(self, cache: LoaderApi) -> None:
        self._cache = cache
        self._lists: dict[Mark, Marks] = {}
        self._verdicts: dict[Mark, Marks] = {}
        self._changed: dict[Mark, bool] = {}

    def share(self, name: str, marks: Marks) -> Mark:
        """Make the shared mark that stands for `marks`. Equal lists of the function `name` get the same mark."""
        mark = SHARED, 0, xxhash.xxh3_64_intdigest(ascii((name, marks)).encode()) >> 1
        self._lists[mark] = marks
        return mark

    def store(self, name: str, mark: Mark, lasting_ms: int | None) -> bool:
        """Store the list of marks that the shared `mark` stands for. If this returns False, no result may use it.

        The list outlives results that last `lasting_ms`, or for ever if that is None. The lists that this call has
        found invalid are deleted, or each invalidation would leave one behind.
        """
        cache, key, marks = self._cache, list_key(mark), (NO_LIST, *self._lists[mark])
        try:
            stored = cache.converter.encoded(None, key=key, marks=marks)
        except ValueTooLarge as error:
            cache.not_stored(name, key, error)
            return False
        with suppress_not_saved(cache, name):
            for each, verdict in self._verdicts.items():
                if verdict == (NO_LIST,):
                    cache.mapping.delete(list_key(each))
            # The lifetime is passed as `extra_ms`, because `ttl_jitter` would shorten a `ttl`.
            ttl, extra_ms = (None, 0) if lasting_ms is None else (1, lasting_ms + _SLACK_MS)
            return cache.put_loaded(key, stored, ttl, cache.began(key), extra_ms, marks=marks) is not None
        return False

    def expanded(self, marks: Marks) -> Marks:
        """Replace each shared mark in `marks` by the marks that it stands for, or by a void mark if those are lost."""
        lists = [self._list(mark) or (VOID,) if is_shared(mark) else (mark,) for mark in dict.fromkeys(marks)]
        return tuple(mark for each in lists for mark in each)

    def checked(self, marks: Marks) -> Marks:
        """Replace each shared mark in `marks` by the result of checking its list.

        A valid one is dropped. One that only `keep_stale` has invalidated becomes `VOID`, and any other becomes
        `NO_LIST`.
        """
        return tuple(each for mark in marks for each in (self._verdict(mark) if is_shared(mark) else (mark,)))

    def has_changed(self, marks: Marks) -> bool:
        """Whether a transaction of the caller has invalidated a tag in one of the lists of `marks`."""
        for mark in filter(is_shared, marks):
            if mark not in self._changed:
                tags: list[Hashable] = [each[0] for each in self._list(mark)]
                self._changed[mark] = has_changed(self._cache, tags)
            if self._changed[mark]:
                return True
        return False

    def _list(self, mark: Mark) -> Marks:
        if not self._lists.get(mark):  # a missing list may arrive while the call waits for another node
            self._lists[mark] = self._cache.list_of(mark)
        return self._lists[mark]

    def _verdict(self, mark: Mark) -> Marks:
        if mark not in self._verdicts and (marks := self._list(mark)):
            reader = self._cache.reader
            invalid = (each for each in reader.prefetched(marks, itemgetter(0)) if not reader.accepts(*each))
            kept = set(map(self._cache.is_kept, invalid))
            self._verdicts[mark] = () if not kept else (VOID,) if all(kept) else (NO_LIST,)
        return self._verdicts.get(mark, (NO_LIST,))
