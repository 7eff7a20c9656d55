"""Ends many results of a cached function at once: all of them, or those of one group (`keys.own_tags`)."""

from collections.abc import Iterable
from functools import partial

from crdtcache.loading.functions.function_loader import FunctionLoader
from crdtcache.loading.transactions.tracking import Transaction, at_end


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
