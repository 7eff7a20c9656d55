"""A key whose evicted value no node has is absent for all calls, except for a confirmed `add`."""

import asyncio

import pytest

from crdtcache import Node
from crdtcache.node import assembly_of
from crdtcache.testing import LocalCluster
from tests.model.timeouts import stretch_timeouts

FILLS = {
    "add": lambda cache, key: cache.add(key, 7),
    "aadd": lambda cache, key: asyncio.run(cache.aadd(key, 7)),
    "if_absent": lambda cache, key: cache.set(key, 7, if_absent=True, tags=["t"]) is not None,
    "setdefault": lambda cache, key: cache.setdefault(key, 7) == 7,
    "adapter": lambda cache, key: assembly_of(cache).waiting.elect(key, 7, 60, None, counter=False),
}


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch):
    stretch_timeouts(monkeypatch.setattr)


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2) as cluster:
        yield cluster


@pytest.fixture(scope="module", params=["replica", "follower"])
def cache(cluster, request):
    if request.param == "replica":
        yield cluster[0]
        return
    status = cluster[0].status()
    with Node([status["address"]], cluster=status["cluster"], follow=True) as follower:
        assert follower.wait_ready(60)
        yield follower


@pytest.fixture
def key(cluster, request):
    """A key whose value only the second replica has."""
    cluster[0].set(request.node.name, "old", ttl="1h")
    assert cluster.converged(60)
    for node in cluster:
        node.repair(timeout=60)  # one that began during the write would bring the evicted value back
    assert cluster[0].evict(request.node.name)
    return request.node.name


@pytest.mark.parametrize("fill", FILLS.values(), ids=FILLS)
def test_a_lost_value_is_replaced(cluster, cache, key, fill):
    assert cluster[1].evict(key)
    assert fill(cache, key)
    assert cache[key] == 7
    assert cache.wait_replicated(to="all", timeout=60)
    assert cluster[1][key] == 7


@pytest.mark.parametrize("fill", FILLS.values(), ids=FILLS)
def test_the_value_of_a_peer_comes_back(cache, key, fill):
    assert not fill(cache, key)
    assert cache[key] == "old"


def test_after_a_fetch_only_a_confirmed_add_finds_the_key(cluster, cache, key):
    assert cluster[1].evict(key)
    assert cache.fetch(key) is None
    assert cache.version(key) is not None
    with pytest.raises(KeyError):
        cache.ttl(key)
    assert not cache.touch(key, 5)
    assert cache.set(key, 7, if_present=True) is None
    assert not cache.add(key, 7, confirm="region")
    assert not cache.delete(key)
