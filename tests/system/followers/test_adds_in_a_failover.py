"""A confirmed `add` or a lock outlasts a failover, and a key that nobody has won stays free."""

import asyncio
import time
from contextlib import suppress

import pytest

from crdtcache import NoAnswer
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.lock import Lock
from crdtcache.testing import Simulation, sleep


def hosts(n, **settings):
    return Simulation(lambda cache: cache, n, one_copy_per_host="process", path="data", **settings)


CODE = "__lock__:code"  # a lock competes for it too


def redeem(cache, timeout=2.0):
    return cache.add(CODE, True, ttl="10m", confirm="region", timeout=timeout)


async def aredeem(cache):
    return await cache.aadd(CODE, True, ttl="10m", confirm="region")


def try_lock(cache):
    return Lock(FirstUse(cache, 10), 2.0, "code", timeout=600, blocking=False).acquire()


async def hang_up(cache, after_s):
    with suppress(TimeoutError):
        await asyncio.wait_for(aredeem(cache), after_s)


@pytest.mark.parametrize("take", [redeem, aredeem, try_lock])
@pytest.mark.parametrize(("n", "lasts_s"), [(2, 1.7), (2, 2.5), (2, 6), (1, 2.5), (1, 6)])
def test_it_wins_although_its_replica_stalls(take, n, lasts_s):
    with hosts(n) as sim:
        sim.fault("stall", sim.hosts[0], lasts_s, process="replica")
        assert sim.call(take, at=sim.hosts[0]) is True
        sleep(8)
        assert [sim.call(redeem, at=host) for host in sim.hosts] == n * [False]


@pytest.mark.parametrize("take", [redeem, try_lock])
@pytest.mark.parametrize("fault", ["kill", "stall"])
@pytest.mark.parametrize("after_s", [0.02, 0.07])
def test_it_wins_although_its_replica_is_lost_with_the_proposal_on_its_way(take, fault, after_s):
    with hosts(3) as sim:
        sim.fault("delay", sim.hosts[0], 1, by=0.05)
        taking = sim.request(take, at=sim.hosts[0])
        sleep(after_s)
        sim.fault(fault, sim.hosts[0], 6, process="replica")
        sleep(10)
        assert taking.result is True
        assert [sim.call(redeem, at=host) for host in sim.hosts] == 3 * [False]


def test_a_rival_that_has_won_meanwhile_stays_the_only_winner():
    with hosts(2) as sim:
        first, second = sim.hosts
        sim.fault("stall", first, 6, process="replica")
        rival = sim.request(redeem, at=second)
        sleep(0.1)
        has_won = sim.call(redeem, at=first)
        sleep(8)
        assert (rival.result, has_won) == (True, False)
        assert not sim.call(redeem, at=first)


@pytest.mark.parametrize("n", [1, 2])
@pytest.mark.parametrize("lasts_s", [1.2, 2.5, 6])
def test_with_a_short_timeout_it_raises_and_leaves_the_key_free(n, lasts_s):
    def hurry(cache):
        began_s = time.monotonic()
        with pytest.raises(NoAnswer, match="no ready replica has decided"):
            redeem(cache, timeout=0.5)
        return time.monotonic() - began_s

    with hosts(n) as sim:
        sim.fault("stall", sim.hosts[0], lasts_s, process="replica")
        assert sim.call(hurry, at=sim.hosts[0]) < 1.6
        sleep(10)
        assert sim.call(redeem, at=sim.hosts[-1])


def race_of_two_regions(sim, hangs_up_after_s):
    """America proposes later, so its entry wins. It arrives while the election in Europe awaits a slow voter."""
    sim.fault("delay", "eu-2", 1, by=0.2, towards="eu-1")
    sim.fault("delay", "us-2", 1, by=0.4, towards="us-1")
    in_europe = sim.request(redeem, at="eu-1")
    sleep(0.005)
    sim.request(hang_up, hangs_up_after_s, at="us-1")
    sleep(1.2)
    return in_europe.result


def test_it_wins_if_its_rival_of_another_region_was_cancelled():
    with hosts(4, regions=["eu", "us"]) as sim:
        assert race_of_two_regions(sim, hangs_up_after_s=0.01) is True


def test_nobody_stands_in_for_a_crashed_replica_whose_add_has_lost():
    with hosts(4, regions=["eu", "us"]) as sim:
        assert race_of_two_regions(sim, hangs_up_after_s=0.6) is False
        sim.fault("crash", "eu-1", 0.2)
        sleep(10)
        assert sim.call(redeem, at="eu-2")
