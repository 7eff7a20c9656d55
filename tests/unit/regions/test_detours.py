"""W6: writes between two regions without a direct link go through a third, at once and only once."""

import os

import pytest

from tests.memory import MemoryCluster


def received(node) -> int:
    return node.stats()["entries_received"]


@pytest.fixture
def cluster():
    """Two nodes in each region. Between eu and ap, the way through us takes 80 ms, and that through sa 200 ms."""
    with MemoryCluster(8, regions=["eu", "ap", "us", "sa"]) as cluster:
        for a, b, one_way in [
            ("eu", "ap", 50),
            ("eu", "us", 40),
            ("us", "ap", 40),
            ("eu", "sa", 30),
            ("sa", "ap", 170),
        ]:
            cluster.latency(one_way / 1_000, a, b)
        cluster.advance("6s")  # until all links have measured their round trips
        yield cluster


def test_a_write_takes_the_shortest_detour_and_reaches_each_node_once(cluster):
    eu, ap = cluster[0], [cluster[1], cluster[5]]
    cluster.cut("eu", "ap")
    cluster.advance("1s")
    before = [received(node) for node in cluster]
    with cluster.clock.exact():
        for number in range(5):
            eu[number] = "on"
            cluster.advance("79ms")
            assert not any(number in node for node in ap)
            cluster.advance("2ms")
            assert all(node[number] == "on" for node in ap)
            cluster.advance("1s")
    assert [received(node) - count for node, count in zip(cluster, before, strict=True)] == [0, *[5] * 7]


def test_the_detour_ends_when_the_direct_link_is_back(cluster):
    eu, ap = cluster[0], cluster[1]
    cluster.cut("eu", "ap")
    cluster.advance("1s")
    cluster.heal()
    cluster.advance("5s")
    before = received(ap)
    eu["flag"] = "on"
    cluster.advance("51ms")
    assert ap["flag"] == "on"
    cluster.advance("1s")
    assert received(ap) == before + 1


def test_the_next_detour_is_taken_when_the_first_fails(cluster):
    eu, ap = cluster[0], cluster[1]
    cluster.cut("eu", "ap")
    cluster.cut("us", "ap")
    cluster.advance("1s")
    eu["flag"] = "on"
    cluster.advance("201ms")
    assert ap["flag"] == "on"


def test_a_silent_link_is_bypassed_before_it_is_closed(cluster):
    eu, ap = cluster[0], cluster[1]
    cluster.latency("1h", "eu", "ap")  # as a black hole: neither side is told
    cluster.advance("1900ms")
    assert all(peer.connected for peer in eu.peers)
    eu["flag"] = "on"
    cluster.advance("81ms")
    assert ap["flag"] == "on"


def test_large_values_and_acks_take_the_detour_too(cluster):
    eu, ap, page = cluster[0], cluster[1], os.urandom(100_000)
    cluster.cut("eu", "ap")
    cluster.advance("1s")
    eu["page"] = page
    assert eu.wait_replicated(to="all", timeout=5)
    assert ap["page"] == page
