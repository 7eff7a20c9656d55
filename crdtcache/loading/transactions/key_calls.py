"""Lets the plain calls on keys follow the caller's transaction.

- A delete or a clear acts at once, and again at the end. In between, other readers still see the old row, and may cache
  it. The repeat leaves what the transaction itself has stored since, and a repeated delete also leaves locks and
  counters, which hold no rows.
- After the transaction has written, a fill waits for the commit. Until then only the transaction itself reads it.

Decision: unlike an invalidation, a delete does not make its transaction count as one that has written. Programs also
delete locks and codes, and a session that only reads would stop caching for the rest of its life.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import Any, Final, cast

from crdtcache.cache.fill_order import Fill
from crdtcache.core.entry import EXPIRES, ORIGIN, STAMP, VALUE, Entry, Key, Version, is_pinned, is_session, is_tagged
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.loading.transactions.tracking import Transaction, current, entered, has_changed, still_open
from crdtcache.values.tag_envelope import unwrap

#: A transaction that has not written remembers only this many deletes, because the session of a job may never end.
_MOST_BEFORE_A_WRITE: Final = 10_000


class _HeldFill:
    """A fill that waits for the commits of `count` transactions."""

    def __init__(self, fill: Fill, count: int) -> None:
        self.fill = fill
        self.count = count


class _KeyCalls:
    """What one transaction has done to the keys of one node. The keys are in their stored form."""

    def __init__(self, cache: LoaderApi) -> None:
        self._cache = cache
        #: Each deleted key, and the form in which the caller has named it.
        self.deleted: dict[Key, Hashable] = {}
        #: The calls that repeat its clears, by what they clear.
        self.clears: dict[Hashable, Callable[[], object]] = {}
        #: The version of its last `set` of each key after a removal. Of a batch, it is that of the last write.
        self.written: dict[Key, Version] = {}
        self.held: dict[Key, _HeldFill] = {}

    def steps(self, transaction: Transaction, *, committed: bool) -> list[Callable[[], object]]:
        """The changes that are due at the end of `transaction`, in their order."""
        # A key that is among the `changes` is invalidated or saved anyway.
        self.deleted = {own: key for own, key in self.deleted.items() if (self._cache, key) not in transaction.changes}
        steps: list[Callable[[], object]] = [partial(self._store_held, is_valid=committed and transaction.intact)]
        if committed or transaction.wrote:
            steps += [self._repeat_deletes, self._repeat_clears]
        return steps

    def _store_held(self, *, is_valid: bool) -> None:
        cache = self._cache
        if not is_valid:
            cache.outcomes.unstored_in_transaction += len(self.held)
            return
        fills = []
        for own, held in self.held.items():
            held.count -= 1
            held.fill.deletes |= own in self.deleted
            if not held.count and cache.fill_order.is_storable(held.fill):
                fills.append(held.fill)
        for fill, version in zip(fills, cache.fill_order.store(fills) if fills else (), strict=True):
            if version is not None:
                self.written[fill.key] = version

    def _is_own(self, own: Key, entry: Entry) -> bool:
        version = self.written.get(own)
        return version is not None and entry[ORIGIN] == version.origin and entry[STAMP] <= version.stamp

    def _is_left(self, own: Key) -> bool:
        cache = self._cache
        entry = cache.reader.visible(own)
        return entry is not None and (self._is_own(own, entry) or is_pinned(entry) or cache.fill_order.is_counter(own))

    def _repeat_deletes(self) -> None:
        cache = self._cache
        due = [self.deleted[own] for own in cache.reader.prefetched(self.deleted) if not self._is_left(own)]
        if due:
            cache.writer.delete_many(due)

    def _repeat_clears(self) -> None:
        """A clear leaves nothing, so the transaction's own values are written again."""
        if not self.clears:
            return
        reader = self._cache.reader
        found = {own: reader.peek_entry(own) for own in reader.prefetched(self.written) if reader.present(own)}
        for clear in self.clears.values():
            clear()
        for own, entry in found.items():
            if entry is not None and self._is_own(own, entry) and reader.present(own) is None:
                self._restore(own, entry)

    def _restore(self, own: Key, entry: Entry) -> None:
        cache = self._cache
        stored, tag_versions = unwrap(entry[VALUE]) if is_tagged(entry[VALUE]) else (entry[VALUE], ())
        guards = [tag_version[0] for tag_version in tag_versions]
        cache.writer.set_stored(own, stored, entry[EXPIRES], guards, pin=is_pinned(entry))
        if is_session(entry):
            cache.sliding.flag_saved(own)


def _calls_in(transaction: Transaction, cache: LoaderApi) -> _KeyCalls:
    if cache not in transaction.key_calls:
        transaction.key_calls[cache] = _KeyCalls(cache)
    return cast("_KeyCalls", transaction.key_calls[cache])


def _known_calls(cache: LoaderApi) -> list[_KeyCalls]:
    """Those of the caller's open transactions that have any."""
    if not any(each.key_calls for each in entered.get()):
        return []
    return [_calls_in(each, cache) for each in still_open() if cache in each.key_calls]


def _following(cache: LoaderApi) -> tuple[Transaction, ...]:
    return () if cache.interrupts() else current()


def repeat_deletes(cache: LoaderApi, keys: Iterable[Any]) -> None:
    """The caller is about to delete `keys`. Do that again when its transactions end."""
    transactions = _following(cache)
    deleted = {cache.converter.as_key(key): key for key in keys} if transactions else {}
    for transaction in transactions:
        calls = _calls_in(transaction, cache)
        for own in deleted:
            calls.written.pop(own, None)
            calls.held.pop(own, None)
        if not transaction.wrote and len(calls.deleted) >= _MOST_BEFORE_A_WRITE:
            calls.deleted.clear()
            calls.written.clear()
        calls.deleted |= deleted


def clear_and_repeat[T](cache: LoaderApi, scope: Hashable, clear: Callable[[], T]) -> T:
    """Call `clear` now, and again when the caller's transactions end. `scope` says what it clears."""
    for transaction in _following(cache):
        calls = _calls_in(transaction, cache)
        calls.clears[scope] = clear
        calls.held.clear()
    return clear()


def note_writes(cache: LoaderApi, keys: Iterable[Any], version: Version | None) -> None:
    """The caller has stored the values of `keys`, up to `version`."""
    if version is None:
        return
    for calls in _known_calls(cache):
        for own in map(cache.converter.as_key, keys):
            calls.held.pop(own, None)
            if calls.clears or own in calls.deleted:
                calls.written[own] = version


def hold(cache: LoaderApi, fills: Sequence[Fill]) -> bool:
    """Let `fills` wait for the commit, if the caller may have read rows that are not committed. Returns whether so."""
    writing = [each for each in current() if each.is_dirty()]
    for fill in fills if writing else ():
        held = _HeldFill(fill, len(writing))
        for transaction in writing:
            _calls_in(transaction, cache).held[fill.key] = held
    return bool(writing)


def held_fill(cache: LoaderApi, key: Any, *, takes: bool = False) -> Fill | None:
    """The fill of `key` that waits for the caller's commit. If the caller `takes` it, it waits no longer."""
    found = None
    for calls in _known_calls(cache):
        own = cache.converter.as_key(key)
        if (held := calls.held.pop(own, None) if takes else calls.held.get(own)) is not None:
            found = held.fill
    return None if found is None or has_changed(cache, found.guards) else found


def has_written() -> bool:
    """Whether a fill of the caller would have to wait for a commit."""
    return any(each.is_dirty() for each in current())
