"""How the listing of a pinned namespace gets a value that its node has evicted."""

import asyncio

import pytest

from crdtcache import NoAnswer, Node
from crdtcache.cache.waiting_reads import Lookups
from crdtcache.timeouts import TIMEOUTS
from tests.memory import MemoryCluster


def with_evicted(node, keys):
    """The namespace "route", whose `keys` were written before its declaration, so that `node` can evict them."""
    assert all(node.evict(f"route:{key}") for key in keys)
    return node.namespace("route", pin=True)


def test_evicted_values_are_fetched_together_from_another_node():
    with MemoryCluster(2) as cluster:
        cluster[0].set_many({f"route:{key}": key for key in "abc"})
        cluster.advance("1s")
        routes = with_evicted(cluster[1], "abc")
        cluster.latency("5ms")
        items = iter(routes.items())
        first = next(items)
        cluster.advance("10ms")
        assert len(cluster[1].get_many(f"route:{key}" for key in "abc")) == 3
        assert dict([first, *items]) == {key: key for key in "abc"}


@pytest.fixture
def routes():
    node = Node()
    node["route:a"] = "evicted"
    return with_evicted(node, "a")


@pytest.fixture
def answer(monkeypatch):
    """Lets a function of the `WaitPolicy` stand for the fetch of a value."""

    def answer(function):
        def fetch(_lookups, _key, _default, policy):
            yield from ()
            return function(policy)

        monkeypatch.setattr(Lookups, "fetch", fetch)

    return answer


def test_a_fetched_value_counts_although_the_full_node_has_evicted_it_again(routes, answer):
    answer(lambda _: "fetched")
    assert dict(routes.items()) == {"a": "fetched"}


def test_a_value_that_arrives_just_after_the_wait_counts(routes, answer):
    def too_late(_):
        routes["a"] = "late"
        raise NoAnswer("the time is over")

    answer(too_late)
    assert dict(routes.items()) == {"a": "late"}


def test_a_listing_waits_less_in_an_event_loop_and_not_at_all_in_the_loop_of_its_node(routes, answer, monkeypatch):
    async def in_a_loop():
        return dict(routes.items())

    answer(lambda policy: policy[0])
    assert dict(routes.items()) == {"a": TIMEOUTS.answer_s}
    assert asyncio.run(in_a_loop()) == {"a": TIMEOUTS.successor_s}
    monkeypatch.setattr(routes._reads.state, "can_wait", lambda: False)
    assert dict(routes.items()) == {"a": 0}
