"""Ends many results of a cached function at once: all of them, or those of one group (`keys.own_tags`)."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from crdtcache.core.entry import AS_OF, STAMP, is_own_tag, is_pinned
from crdtcache.core.map.load_order import is_fill
from crdtcache.loading.functions.function_loader import FunctionLoader
from crdtcache.loading.keys.call_keys import Variants
from crdtcache.loading.transactions.tracking import Transaction, at_end
from crdtcache.values.tag_envelope import tag_versions_in


def clear(loader: FunctionLoader, transactions: tuple[Transaction, ...]) -> None:
    """End all results now, and again when `transactions` end."""
    names = loader.own_tags.names()
    _invalidate(loader, [names.of_function, names.of_last_clear], transactions, None, keep_stale=False)
    loader.cache.scans.warn_if_private()


def end_groups(
    loader: FunctionLoader, tags: Iterable[str], transactions: tuple[Transaction, ...], *, keep_stale: bool
) -> None:
    """End the results with these own `tags` now, and again when `transactions` end."""
    _invalidate(loader, [*tags], transactions, loader.group_lasting_ms(), keep_stale=keep_stale)


def _invalidate(
    loader: FunctionLoader,
    tags: list[str],
    transactions: tuple[Transaction, ...],
    lasting_ms: int | None,
    *,
    keep_stale: bool,
) -> None:
    cache = loader.cache
    invalidate = partial(cache.invalidations.invalidate_tags, keep_stale=keep_stale, lasting_ms=lasting_ms)
    for tag in tags:
        at_end(transactions, cache, cache.converter.tag_keys([tag])[0], partial(invalidate, [tag]))
    invalidate(tags)


# Only for a rolling upgrade with 0.13.0: the rest of this file, and `KeyOf.variants`. That release gives its results no
# own tags, and serves them until they are deleted.
def plan_scans(
    loader: FunctionLoader, keys: Variants, transactions: tuple[Transaction, ...], *, keep_stale: bool = False
) -> list[Callable[[], None]]:
    """The functions that delete those of `keys` which 0.13.0 has loaded. They run again when `transactions` end."""
    cache, (below, is_chosen) = loader.cache, keys
    if not cache.invalidations.may_run_0_13():
        return []

    def remove_chosen() -> None:
        if not cache.invalidations.may_run_0_13():  # a node that has just started knows that only now
            return
        chosen = cache.reader.prefetched([*filter(is_chosen, cache.reader.known_keys(below))])
        cache.invalidations.remove([key for key in chosen if _may_be_of_0_13(loader, key)], keep_stale=keep_stale)

    scan = partial(cache.scans.run, remove_chosen)
    at_end(transactions, cache, scan, scan)
    return [scan]


def _may_be_of_0_13(loader: FunctionLoader, key: Any) -> bool:
    """Whether `key` may hold a result of 0.13.0. A template also matches keys that `set` or `incr` has written."""
    entry = loader.cache.reader.visible(key)
    if entry is None:
        return True  # it is being loaded
    has_own_tags = any(is_own_tag(each[0]) for each in tag_versions_in(entry))
    if has_own_tags or is_pinned(entry) or loader.cache.provenance.is_counter(key):
        return False
    return loader.key_of.by_arguments or (entry[AS_OF] != entry[STAMP] and not is_fill(entry))
