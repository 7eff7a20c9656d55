"""`fetch`: an evicted value comes back from another node, before any loader runs."""

import os

import pytest
import trio

from crdtcache import WouldBlock
from tests.memory import MemoryCluster
from tests.unit.evicting import UNCOMPARED
from tests.waiting import eventually


def test_an_evicted_value_is_fetched_and_not_loaded_again() -> None:
    runs = []
    with MemoryCluster(2, tuning=UNCOMPARED) as cluster:
        one, other = cluster

        @other.cached(key="user:{number}")
        def user(number: int) -> str:
            runs.append(number)
            return "loaded"

        one.cached(key="user:{number}")(user.__wrapped__).put("value of user:1", 1)
        for key in ("a", "b", "c"):
            one[key] = f"value of {key}"
        eventually(lambda: "c" in other)
        other.clear(local=True)
        assert "a" not in other
        assert "evicted" in other.inspect("a")
        assert other.fetch("a") == "value of a"
        assert other["a"] == "value of a"  # it stays here
        assert trio.run(other.afetch, "b") == "value of b"
        assert user(1) == "value of user:1"
        assert other.get_or_set("c", "default") == "value of c"
        assert (other.fetch("never"), other.fetch("never", 7)) == (None, 7)
        one.clear(local=True)
        other.clear(local=True)
        assert other.fetch("a") is None
        assert user(1) == "loaded"
        assert runs == [1]


def test_a_large_value_on_its_way_is_awaited_and_not_loaded_again() -> None:
    page = os.urandom(3_000_000)
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        eu, us = cluster
        cluster.latency(0.02)
        eu["page"] = page
        eventually(lambda: us.version("page") is not None)
        assert us.get_or_set("page", lambda: "loaded") == page


def test_in_an_event_loop_it_is_awaited() -> None:
    async def main() -> None:
        with MemoryCluster(1) as cluster, pytest.raises(WouldBlock, match="afetch"):
            cluster[0].fetch("a")

    trio.run(main)
