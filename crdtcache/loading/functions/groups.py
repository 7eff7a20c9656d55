"""Ends many results of a cached function at once: all of them, or those of one group (`keys.own_tags`)."""

from collections.abc import Iterable
from functools import partial

from crdtcache.loading.functions.function_loader import FunctionLoader
from crdtcache.loading.transactions.tracking import Transaction, at_end


def clear(loader: FunctionLoader, transactions: tuple[Transaction, ...]) -> None:
    """End all results now, and again when `transactions` end."""
    names, cache = loader.own_tags.names(), loader.cache
    # A result from before 0.14.0 has no tag of its function, and is served unless this tag has a newer entry.
    cache.invalidations.tag_versions_now(cache.converter.tag_keys([names.of_last_clear]), lasting_ms=None)
    end_groups(loader, [names.of_function, names.of_last_clear], transactions, keep_stale=False)


def end_groups(
    loader: FunctionLoader, tags: Iterable[str], transactions: tuple[Transaction, ...], *, keep_stale: bool
) -> None:
    """End the results with these own `tags` now, and again when `transactions` end."""
    cache, tags = loader.cache, [*tags]
    invalidate = partial(cache.invalidations.invalidate_tags, keep_stale=keep_stale)
    for tag in tags:
        at_end(transactions, cache, cache.converter.tag_keys([tag])[0], partial(invalidate, [tag]))
    invalidate(tags)
