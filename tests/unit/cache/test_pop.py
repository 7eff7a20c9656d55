"""Of the callers in a region that pop one key, one gets its value."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.memory import MemoryCluster

POPS = {
    "pop": lambda node: node.pop("reset:42", None),
    "apop": lambda node: asyncio.run(node.apop("reset:42", None)),
    "namespace": lambda node: asyncio.run(node.namespace("reset").apop("42", None)),
}


@pytest.mark.parametrize("pop", POPS.values(), ids=POPS)
def test_each_value_of_a_key_has_one_winner(pop):
    with MemoryCluster(3) as cluster, ThreadPoolExecutor(4) as threads:
        cluster.latency("20ms")
        for user in "Ada", "Bob":
            cluster[0]["reset:42"] = user
            assert cluster.converged()
            assert [got for got in threads.map(pop, [*cluster, cluster[0]]) if got] == [user]
            assert cluster.converged()
            assert not any("reset:42" in node for node in cluster)


def test_the_claim_shows_in_no_event_and_no_listing():
    with MemoryCluster(2) as cluster:
        cluster[0]["token"] = "Ada"
        assert cluster.converged()
        keys = []
        cluster[1].on(call=lambda event: keys.append(event.key))
        assert cluster[0].pop("token") == "Ada"
        assert cluster.converged()
        assert cluster[1].wait_handled()
        assert (keys, list(cluster[1])) == (["token"], [])


def test_the_pop_of_an_absent_key_holds_no_election():
    with MemoryCluster(2) as cluster:
        writes = cluster[0].stats()["writes"]
        assert cluster[0].pop("token", None) is None
        assert cluster[0].stats()["writes"] == writes  # an election would have made one
        with pytest.raises(KeyError):
            asyncio.run(cluster[0].apop("token"))


def test_the_claim_does_not_evict_the_key_in_a_full_cache():
    with MemoryCluster(2, max_bytes="50kB") as cluster:
        cache = cluster[0]
        for number in range(300):
            cache[number] = "x" * 400
            if number > 100 and number % 7 == 0:
                assert cluster.converged()
                assert cache.pop(min(cache)) == "x" * 400
