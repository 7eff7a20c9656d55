"""Crawlers begin more of Django's sessions than fit, and never come back. Idle users stay logged in."""

import itertools
import time

import pytest

from crdtcache import native
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.django import CrdtCache
from crdtcache.testing import Simulation, sleep

pytestmark = pytest.mark.slow

USERS = [f"django.contrib.sessions.cacheuser{number}" for number in range(5)]


class Shop:
    """Makes the calls of Django's session engine."""

    def __init__(self, node):
        self.node = node
        self.cache = CrdtCache("", {})
        self.cache._first_use = FirstUse(node, 1)

    def begin(self, key, saved):
        assert self.cache.add(key, {})
        if saved is not None:
            assert self.cache.get(key) == {}
            self.cache.set(key, saved)

    def log_in(self, saved):
        for key in USERS:
            self.begin(key, saved)

    def found(self):
        return sum(self.cache.get(key) is not None for key in USERS)

    def crawl(self, saved):
        for _, data in zip(range(50), itertools.cycle(saved)):
            self.begin(f"django.contrib.sessions.cache{time.time()}", data)
            self.cache.set(f"page:{time.time()}", "text")
            time.sleep(0.05)


@pytest.mark.sampled
@pytest.mark.parametrize(("sharing", "is_shared"), [("process", True), (False, False), ("process", False)])
def test_a_second_save_by_the_first_request_is_no_use_on_any_host(sharing, is_shared):
    shared_memory = is_shared and native.extension is not None
    with Simulation(Shop, 2, maxsize=40, one_copy_per_host=sharing, shared_memory=shared_memory) as sim:
        sim.call(Shop.log_in, {"user": 1}, at="node-1")
        assert sim.call(Shop.found, at="node-1") == len(USERS)
        sleep(2)
        sim.call(Shop.crawl, [{"cart": []}, {}], at="node-1")
        sim.fault("power", "node-1", 100)
        assert sim.call(Shop.found, at="node-2") == len(USERS)


@pytest.mark.sampled
@pytest.mark.parametrize("is_full", [False, True])
def test_a_joiner_learns_which_sessions_were_used(is_full):
    with Simulation(Shop, 2, maxsize=40) as sim:
        sim.call(Shop.log_in, None)
        sleep(0.1)
        assert [sim.call(Shop.found, at=host) for host in sim.hosts] == [len(USERS)] * 2
        if is_full:
            sim.call(Shop.crawl, [None])
        sim.fault("deploy", "all", 1)
        sim.settle()
        sim.call(Shop.crawl, [None])
        assert sim.call(Shop.found) == len(USERS)


def test_a_disk_keeps_which_sessions_were_used():
    with Simulation(Shop, 1, maxsize=40, path="cache") as sim:
        sim.call(Shop.log_in, None)
        assert sim.call(Shop.found) == len(USERS)
        sim.fault("deploy", "all", 1)
        sim.settle()
        sim.call(Shop.crawl, [None])
        assert sim.call(lambda shop: [shop.node.peek(f":1:{key}") for key in USERS]) == [{}] * len(USERS)
