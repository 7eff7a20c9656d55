"""Workers of two regions contend for locks and codes, in virtual time."""

import asyncio
from collections import Counter

import pytest

from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.lock import Lock
from crdtcache.testing import Simulation, sleep

pytestmark = pytest.mark.slow


def two_regions(mode="process"):
    return Simulation(lambda node: node, 4, regions=["eu", "us"], one_copy_per_host=mode)


def adapters_lock(node):
    return Lock(FirstUse(node, 10), 2.0, "export", blocking=False)


def take(node, token):
    return adapters_lock(node).acquire(token=token)


def release(node, token):
    adapters_lock(node).do_release(token)


@pytest.mark.parametrize("mode", [False, "process"])
def test_each_region_has_one_holder_who_keeps_and_renews_its_lock(mode):
    inside = Counter()
    company = []

    def export(node, region):
        for seconds in (0.01, 2, 0.1, 0.3, 0.02):
            with node.lock("export", ttl=1.5, renew=True) as held:
                inside[region] += 1
                company.append((inside[region], inside.total()))
                sleep(seconds)
                assert held.owned()
                inside[region] -= 1
            sleep(sim.random.uniform(0, 0.1))
        return "done"

    with two_regions(mode) as sim:
        requests = [sim.request(export, host[:2], at=host) for host in sim.hosts]
        sim.settle()
        assert [each.result for each in requests] == ["done"] * 4
    assert set(company) == {(1, 1), (1, 2)}


@pytest.mark.sampled
@pytest.mark.parametrize("ttl", [None, "1h"])
@pytest.mark.parametrize("mishap", ["cancelled", "paused"])
def test_an_add_that_is_taken_back_leaves_the_winner_of_another_region(mishap, ttl):
    async def vote(node, choice, timeout_s=30):
        task = asyncio.ensure_future(node.aadd("ballot", choice, ttl=ttl, confirm="region"))
        await asyncio.wait([task], timeout=timeout_s)
        return not task.cancel() and task.result()

    with two_regions() as sim:
        sim.fault("pause", "us-2", 1)
        winner = sim.request(vote, "yes", at="eu-1")
        sleep(0.005)
        loser = sim.request(vote, "no", 0.02 if mishap == "cancelled" else 30, at="us-1")
        if mishap == "paused":
            sleep(0.02)
            sim.fault("pause", "us-1", 4)
        sim.settle()
        sleep(1)
        assert (winner.result, loser.result) == (True, False)
        assert [sim.call(vote, "again", at=host) for host in sim.hosts] == [False] * 4


@pytest.mark.parametrize("fault", [None, "kill"])
def test_another_host_releases_a_replaced_lock_by_its_token(fault):
    with two_regions() as sim:
        assert sim.call(take, "of eu", at="eu-1")
        assert sim.call(take, "of us", at="us-1")
        sleep(1)
        if fault:
            sim.fault(fault, "eu-1", 1)
            sim.settle()
        sim.call(release, "of us", at="us-2")
        sleep(1)
        assert sim.call(lambda node: adapters_lock(node).locked(), at="eu-2")
        assert not sim.call(take, "early", at="eu-2")
        sim.call(release, b"of eu", at="eu-2")
        sleep(1)
        assert sim.call(take, "next", at="eu-2")


def test_a_release_by_another_host_holds_if_only_the_next_lock_reaches_the_first_host():
    with two_regions() as sim:
        assert sim.call(take, "first", at="eu-1")
        sleep(1)
        sim.fault("cut", "eu-1", 12)
        sleep(5)
        sim.call(release, "first", at="us-1")
        assert sim.call(take, "second", at="us-1")
        sim.settle()
        sim.call(release, "second", at="us-1")
        sleep(1)
        assert sim.call(take, "third", at="eu-1")
