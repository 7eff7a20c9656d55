"""The storage of `limits`."""

from __future__ import annotations

import asyncio
import time

import pytest
from limits import aio, parse, strategies
from limits.storage import storage_from_string

import crdtcache.contrib.limits  # noqa: F401
from crdtcache import Node


@pytest.mark.parametrize("strategy", ["fixed-window", "sliding-window-counter"])
def test_a_limit_holds_for_all_nodes_together(cluster, strategy):
    limiters = [strategies.STRATEGIES[strategy](storage_from_string("crdtcache://", node=node)) for node in cluster]
    limit, passed = parse("4/year"), []
    for number in range(6):
        passed.append(limiters[number % 2].hit(limit, "ada"))
        assert cluster.converged(60)
    assert passed == [True] * 4 + [False] * 2
    assert limiters[0].get_window_stats(limit, "ada").remaining == 0
    assert limiters[0].get_window_stats(limit, "ada").reset_time > time.time()
    assert limiters[0].hit(limit, "bob")
    limiters[0].clear(limit, "ada")
    assert limiters[0].test(limit, "ada")
    cluster[0]["other"] = 1
    assert (limiters[0].storage.reset(), list(cluster[0])) == (1, ["other"])


def test_a_window_ends_and_the_async_storage_counts_alike(fake_clock):
    async def hits(limiter):
        return [await limiter.hit(parse("2/minute"), "ada") for _ in range(3)]

    with Node(listen=None, control=False, clock=fake_clock) as node:
        limiter = aio.strategies.FixedWindowRateLimiter(storage_from_string("async+crdtcache://", node=node))
        assert asyncio.run(hits(limiter)) == [True, True, False]
        fake_clock.tick(61)
        assert asyncio.run(hits(limiter)) == [True, True, False]
