"""`add(confirm="region")` has one winner among connected nodes, and counters that begin with it lose nothing."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from crdtcache import Node, WouldBlock
from tests.memory import MemoryCluster
from tests.waiting import eventually

CONFIRMED = {"confirm": "region", "timeout": 20}


def at_once(nodes, call):
    """The results of `call(node)`, begun at the same moment for all nodes."""
    start = threading.Barrier(len(nodes))

    def run(node):
        start.wait()
        return call(node)

    with ThreadPoolExecutor(len(nodes)) as threads:
        return list(threads.map(run, nodes))


def test_one_of_simultaneous_adds_wins_and_all_nodes_show_its_value():
    with MemoryCluster(4) as cluster:
        cluster.latency(0.005)
        for key in range(20):
            won = at_once(cluster, lambda node, key=key: node.add(key, node.name, **CONFIRMED))
            assert won.count(True) == 1
            assert [node[key] for node in cluster] == [cluster[won.index(True)].name] * 4


@pytest.mark.thorough
@pytest.mark.parametrize(("first", "regions"), [(0, ["eu"]), (1, ["eu"]), (1, ["eu", "eu", "eu", "us"])])
def test_one_of_simultaneous_counters_wins_and_the_losers_leave_no_trace(first, regions):
    with MemoryCluster(4, regions=regions) as cluster:
        cluster.latency(0.005)
        for key in range(8):
            won = at_once(cluster[:3], lambda node, key=key: node.add(key, first, 60, counter=True, **CONFIRMED))
            assert won.count(True) == 1
            assert [node[key] for node in cluster[:3]] == [first] * 3


@pytest.mark.parametrize("regions", [["eu"], ["eu", "us"]])
def test_no_hit_is_lost_if_threads_of_several_nodes_begin_a_counter(regions):
    def hit(node, key):
        return node.add(key, 1, 60, counter=True, **CONFIRMED) or node.incr(key)

    with MemoryCluster(4, regions=regions) as cluster:
        cluster.latency(0.005)
        for key in range(5):
            at_once([*cluster] * 3, lambda node, key=key: hit(node, key))
        assert cluster.converged()
        assert [dict(node) for node in cluster] == [dict.fromkeys(range(5), 12)] * 4


def test_a_one_that_all_members_have_confirmed_can_be_evicted():
    with MemoryCluster(2, maxsize=3) as cluster:
        assert all(cluster[0].add(key, 1, counter=True, **CONFIRMED) for key in range(10))
        assert len(cluster[0]) <= 3


def test_a_key_can_be_won_again_after_a_delete_a_clear_and_its_expiry():
    with MemoryCluster(2) as cluster:
        for counter in (False, True):
            for remove in (lambda: cluster[0].delete("k"), cluster[0].clear, lambda: cluster.clock.tick(0.9)):
                assert cluster[0].add("k", 1, 0.8, counter=counter, **CONFIRMED)
                remove()
                assert cluster.converged()
                assert cluster[1].add("k", 1, 60, counter=counter, **CONFIRMED)
                assert not cluster[0].add("k", 2, counter=counter, **CONFIRMED)
                assert cluster[0].pop("k") == 1


def test_an_add_does_not_replace_a_set_that_is_on_its_way():
    with MemoryCluster(2) as cluster:
        cluster.latency(0.1)
        cluster[0]["k"] = "set"
        assert not cluster[1].add("k", "added", **CONFIRMED)
        assert cluster.converged()
        assert cluster[0]["k"] == "set"


def test_each_side_of_a_split_has_a_winner_and_their_counts_add_up():
    with MemoryCluster(2) as cluster:
        cluster.cut(0)
        for key in ("before they know of the split", "after it"):
            for node in cluster:
                assert node.add(key, 1, counter=True, confirm="region", timeout=0.05)
                assert node.incr(key) == 2
        cluster.heal()
        eventually(lambda: [[*node.values()] for node in cluster] == [[4, 4]] * 2)


def test_other_regions_are_not_awaited():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        cluster.latency(2)
        assert cluster[0].add("k", 1, **CONFIRMED)
        assert "k" not in cluster[1]
        cluster.latency(0)


def test_the_async_version_has_one_winner_in_both_loops():
    with MemoryCluster(2) as cluster:
        cluster.latency(0.005)

        async def both():
            with pytest.raises(WouldBlock, match="aadd"):
                cluster[0].add("k", 1, confirm="region")
            return await asyncio.gather(*(node.aadd("k", node.name, **CONFIRMED) for node in cluster))

        assert sorted(asyncio.run(both())) == [False, True]
        assert trio.run(lambda: cluster[0].aadd("other", 1, **CONFIRMED))
        assert cluster[1]["other"] == 1


def test_a_node_alone_wins_and_wrong_arguments_write_nothing():
    node = Node()
    with pytest.raises(ValueError, match="confirm='most'"):
        node.add("k", 1, confirm="most")
    with pytest.raises(TypeError, match="whole number"):
        node.add("k", "one", counter=True)
    with pytest.raises(ValueError, match="timeout"):
        node.add("k", 1, confirm="region", timeout="soon")
    assert [node.add("k", 1, confirm="region") for _ in range(2)] == [True, False]
    assert [node.add("n", 1, counter=True) for _ in range(2)] == [True, False]
    assert dict(node) == {"k": 1, "n": 1}
