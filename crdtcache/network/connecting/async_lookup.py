"""Lets a task of trio wait for name lookups. Their threads are abandoned if it is cancelled or the time is up."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from crdtcache.network.connecting import seed_lookup
from crdtcache.network.connecting.seed_lookup import EARLY_ANSWERS_S, LookupRound, SeedAnswers, Seeds
from crdtcache.timeouts import TIMEOUTS


async def resolve(seeds: Seeds, meanwhile: Callable[[], Awaitable[object]] = trio.lowlevel.checkpoint) -> SeedAnswers:
    """Look up all `seeds`. While some answers are late, `meanwhile` is called now and then, to use the others."""
    answered = trio.Semaphore(0)
    token = trio.lowlevel.current_trio_token()

    def on_answer() -> None:
        with suppress(trio.RunFinishedError):
            token.run_sync_soon(answered.release)

    lookup = LookupRound(seeds, _start_thread, on_answer)
    with trio.move_on_after(TIMEOUTS.resolve_s):
        while not lookup.advance():
            with trio.move_on_after(EARLY_ANSWERS_S) as pause:
                await answered.acquire()
            if pause.cancelled_caught:
                await meanwhile()
    return seeds.answers()


def _start_thread(work: Callable[[], None]) -> None:
    trio.lowlevel.start_thread_soon(work, lambda _outcome: None, "crdtcache lookup")


async def hosts_of(name: str, limiter: trio.CapacityLimiter) -> list[str]:
    """The IP addresses of `name`. `limiter` limits the threads, including those that wait for a dead name server."""
    return await trio.to_thread.run_sync(seed_lookup.hosts_of, name, abandon_on_cancel=True, limiter=limiter)
