"""Lets the requests that end in one iteration of an asyncio loop share one wait for the region, and so its frames."""

from typing import Final
lazy import asyncio
lazy from asyncio import Future

from crdtcache.cache.interfaces.cluster_view import Reach, Skips
from crdtcache.cache.waiting_reads import WaitPolicy
from crdtcache.contrib._shared.internals import Internals
from crdtcache.process.event_loops import event_loop
from crdtcache.timeouts import TIMEOUTS

# The requests that have joined a wait which has yet to begin, by its loop, node and arguments.
_joined: Final[dict[tuple[object, object, float, Reach, Skips, WaitPolicy], list[Future[bool]]]] = {}


async def await_region(node: Internals, wait_s: float, to: Reach, skips: Skips, wait_policy: WaitPolicy) -> None:
    """Wait until the region has the writes of `node`. A request joins only a wait that begins after its writes."""
    if event_loop() != "asyncio":
        await node.waiting.await_region(wait_s, to, skips, wait_policy)
        return
    loop = asyncio.get_running_loop()
    group = loop, node.waiting, wait_s, to, skips, wait_policy
    node.hold_writes(TIMEOUTS.shared_frame_s)
    while (others := _joined.get(group)) is not None:
        others.append(outcome := loop.create_future())
        if await outcome:
            return
    others = _joined[group] = []
    has_waited = False  # if this request is cancelled or fails, one of the others takes its place
    try:
        try:
            await asyncio.sleep(0)
        finally:
            del _joined[group]
        await node.waiting.await_region(wait_s, to, skips, wait_policy)
        has_waited = True
    finally:
        for outcome in others:
            if not (outcome.done() or loop.is_closed()):
                outcome.set_result(has_waited)
