"""The storage of `limits`."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from limits import aio, parse, strategies
from limits.storage import storage_from_string

import crdtcache.contrib.limits  # noqa: F401
from crdtcache import ConfigError, Node
from tests.waiting import LIMIT_S

STRATEGIES = ["fixed-window", "sliding-window-counter"]


def limiter_of(node, strategy="fixed-window", **options):
    return strategies.STRATEGIES[strategy](storage_from_string("crdtcache://", node=node, **options))


@pytest.mark.parametrize("slack", [None, 0.25])
@pytest.mark.parametrize("strategy", STRATEGIES)
def test_a_limit_holds_for_all_nodes_together(cluster, strategy, slack):
    limiters = [limiter_of(node, strategy, slack=slack) for node in cluster]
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


# ---- slack -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("strategy", STRATEGIES)
def test_held_hits_count_for_costs_headers_and_several_limits(fake_clock, strategy, is_async):
    with Node(listen=None, control=False, clock=fake_clock) as node:
        kind, scheme = (aio.strategies, "async+crdtcache://") if is_async else (strategies, "crdtcache://")
        limiter = kind.STRATEGIES[strategy](storage_from_string(scheme, node=node, slack="0.25"))
        minute, day = parse("100/minute"), parse("1000/day")

        def call(name, limit, **cost):
            result = getattr(limiter, name)(limit, "ada", **cost)
            return asyncio.run(result) if is_async else result

        assert [call("hit", minute, cost=3), call("hit", day)] == [True, True]
        assert [call("get_window_stats", limit).remaining for limit in (minute, day)] == [97, 999]
        assert not node.namespace("limits")
        assert [call("test", minute, cost=cost) for cost in (97, 98)] == [True, False]
        # As without slack, a fixed window counts the hit that crosses its limit.
        assert [call("hit", minute, cost=cost) for cost in (98, 97, 1)] == [False, strategy != "fixed-window", False]
        fake_clock.tick(120)
        assert call("hit", minute, cost=2)
        assert call("get_window_stats", minute).remaining == 98
        call("clear", minute)
        assert call("get_window_stats", minute).remaining == 100


def test_a_fixed_window_with_slack_ends_by_the_clock(alone):
    limiter, limit = limiter_of(alone, slack=0.25), parse("100/year")
    reset_time = limiter.get_window_stats(limit, "ada").reset_time
    assert reset_time % limit.get_expiry() == 0
    assert 0 < reset_time - time.time() <= limit.get_expiry()


@pytest.mark.parametrize(("slack", "writes"), [(None, 30), (0.25, 5)])
def test_only_with_slack_a_client_over_a_small_limit_causes_no_writes(alone, slack, writes):
    limiter = limiter_of(alone, slack=slack)
    assert sum(limiter.hit(parse("5/year"), "ada") for _ in range(30)) == 5
    assert alone.stats()["writes"] == writes


def test_threads_lose_no_held_hit(alone):
    limiter, limit = limiter_of(alone, slack=0.25), parse("500/year")
    with ThreadPoolExecutor(8) as pool:
        assert sum(pool.map(lambda _: limiter.hit(limit, "ada"), range(800))) == 500


@pytest.mark.slow
def test_a_follower_that_loses_its_replica_admits_only_what_it_saw_left():
    with Node(listen="127.0.0.1:0") as replica, Node([replica.status()["address"]], follow=True) as follower:
        assert follower.wait_ready(LIMIT_S)
        limiters = [limiter_of(follower, strategy, slack=0.25, outage_timeout=0) for strategy in STRATEGIES]

        def admitted(share):
            cases = [(limiter, parse(f"{limit}/year")) for limiter in limiters for limit in (10, 100)]
            return [
                sum(limiter.hit(limit, "ada") for _ in range(int(share * limit.amount))) for limiter, limit in cases
            ]

        assert admitted(0.6) == [6, 60] * 2
        replica.close()
        small, *others = admitted(1.5)
        assert others == [40, 4, 40]
        assert 4 <= small <= 10  # it is counted as without `slack`, where a follower forgets the count with its lease


@pytest.mark.parametrize("slack", [25, -0.1, True, "25%", float("nan"), [0.25]])
def test_a_slack_that_is_no_share_is_refused(alone, slack):
    with pytest.raises(ConfigError, match=r"such as 0\.25"):
        limiter_of(alone, slack=slack)
