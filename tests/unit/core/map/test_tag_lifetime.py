"""A tag lasts as long as the values of all nodes need it."""

import pytest

from crdtcache import Node
from crdtcache.core.entry import EXPIRES
from crdtcache.node import assembly_of
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster

DAY = 86_400


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize("ttls", [("30d", "2h"), ("2h", "30d"), (None, "2h")])
def test_of_two_concurrent_extensions_the_longer_one_holds(ttls, exists):
    with MemoryCluster(2) as cluster:
        if exists:
            cluster[0].set("first", 0, ttl=60, tags=["team"])
            assert cluster.converged()
        cluster.latency("200ms")
        for node, ttl in zip(cluster, ttls, strict=True):
            node.set(str(ttl), 1, ttl=ttl, tags=["team"])
            cluster.advance("5ms")
        cluster.advance("1s")
        for node in cluster:
            left = node.ttl("__tag__:team")
            assert left is None if None in ttls else left > 30 * DAY
            assert [node.get(str(ttl)) for ttl in ttls] == [1, 1]


def test_the_later_touch_of_an_ordinary_key_still_shortens_it():
    with MemoryCluster(2) as cluster:
        cluster[0].set("page", 1, ttl="30d")
        assert cluster.converged()
        cluster[1].touch("page", 600)
        cluster.advance("1s")
        assert all(node.ttl("page") <= 600 for node in cluster)


def test_a_guard_lasts_for_the_value_of_each_region():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        cluster.latency("200ms")
        for node, ttl in zip(cluster, ["30d", "2h"], strict=True):
            node.namespace("cart", ttl=ttl, regional=True).get_or_set("7", "tea")
            cluster.advance("5ms")
        cluster.advance("5s")
        assert all(
            assembly_of(node).reader.visible("cart:7")[EXPIRES] > assembly_of(node).loads.now_ms() + 30_000 * DAY
            for node in cluster
        )


def test_a_tag_that_returns_during_a_key_gc_round_is_not_forgotten():
    """The writer begins the round. Its touch reaches the two others while they still wait for each other's names."""
    with MemoryCluster(3, maxsize=50, max_bytes=300_000) as cluster:
        node = cluster[0]
        node.set("earlier visit", 1, tags=["user"])
        cluster.latency("200ms")
        rounds, pages = assembly_of(node).state.replica._components.rounds, iter(range(20_000))
        with cluster.clock.exact():
            while not rounds.is_running:
                node.set_many({next(pages): "page" for _ in range(10)})
                cluster.advance("1ms")
            cluster.advance("20ms")
            assert len(rounds._round.done) == 1
            assert "__tag__:user" not in node
            node.set("session", "Ada", tags=["user"])
        cluster.advance("5s")
        assert node.stats()["rounds"]
        assert node.get("session") == "Ada"


@pytest.mark.parametrize("evicts", [False, True])
def test_no_save_beyond_a_partition_undoes_the_log_out_of_a_session_with_its_own_tag(evicts):
    with MemoryCluster(2) as cluster:
        here, there = cluster
        here.set("session", 0, ttl="30m", tags=["session"])
        assert cluster.converged()
        cluster.cut(0)
        here.invalidate_tags("session")
        here.delete("session")
        for days in 1, 10:  # each save extends the tag
            cluster.advance("5s")
            assert there.set("session", days, ttl=days * DAY, tags=["session"], if_present=True)
        cluster.heal()
        assert cluster.converged()
        if evicts:
            there.evict("session")
        for node in cluster:
            assert node.set("session", 2, tags=["session"], if_present=True) is None
            assert node.fetch("session") is None


def test_an_evicted_guard_is_extended_with_its_value():
    clock = FakeClock()
    node = Node(clock=clock)
    carts = node.namespace("cart", regional=True)
    carts.set("7", "tea", ttl="30m")
    assert node.evict("cart:7")
    assert carts.touch("7", "1d")
    clock.tick("5h")
    assert carts["7"] == "tea"


def test_an_evicted_value_under_the_plain_key_keeps_its_own_expiry():
    node = Node()
    node.set("cart:7", "ordinary", ttl=60, tags=["carts"])
    node.evict("cart:7")
    before = assembly_of(node).reader.visible("cart:7")
    node.namespace("cart", ttl="1d", regional=True).get_or_set("7", "tea")
    assert assembly_of(node).reader.visible("cart:7") == before
