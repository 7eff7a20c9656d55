"""Makes the changes that follow the run of an `async def` function, without blocking its event loop.

Decision: the change itself stays in the caller's task, which has the caller's transactions. Only the waits move: that
for the upstream comes before it, and that for the disk after it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable

from crdtcache.cache.loader_api import Loads
from crdtcache.loading.results import suppress_not_saved
from crdtcache.loading.sync_and_async import Steps
from crdtcache.process.steps import Blocking, await_


def saved(cache: Loads, name: str, change: Callable[[], object]) -> Steps:
    """Call `change` for the function `name`. If it has to wait for the disk, that wait is a step."""

    def save() -> None:
        with suppress_not_saved(cache, name):
            cache.save()

    if cache.without_saving(change):
        yield Blocking(save)


async def make(
    cache: Loads, name: str, keys: Iterable[Hashable], change: Callable[[], object], if_cancelled: Callable[[], object]
) -> None:
    """Call `change`, which reads the entries of `keys`. If the task is cancelled before, call `if_cancelled`."""
    with cache.prefetch(keys) as prefetch:
        try:
            await prefetch.await_()
        except BaseException:
            cache.without_waiting(if_cancelled)
            raise
        await await_(saved(cache, name, change))
