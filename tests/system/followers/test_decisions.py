"""A follower decides as a replica does, whatever its own cache has room for."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from crdtcache import Node
from crdtcache.core.operations import Operations
from crdtcache.node import assembly_of
from tests.system.followers.support import address_of, eventually, following, led

pytestmark = pytest.mark.usefixtures("long_timeouts")

LIMIT, DAY = 200_000, 86_400


def test_a_value_above_the_limit_of_the_follower_is_touched_and_then_evicted():
    with led(follower_max_bytes=LIMIT) as (replica, follower):
        replica.set("report", "x" * 2 * LIMIT, ttl=60)
        assert follower.touch("report", DAY)
        eventually(lambda: replica.ttl("report") > 60)
        assert follower.stats()["bytes"] <= LIMIT


def test_no_thread_evicts_the_key_that_another_one_has_fetched():
    with led(follower_max_bytes=LIMIT) as (replica, follower), ThreadPoolExecutor(8) as pool:
        replica.set_many(dict.fromkeys(range(20), "x" * (LIMIT // 3)))
        assert all(pool.map(lambda number: follower.touch(number % 20, DAY), range(100)))


def test_a_large_result_is_refreshed_beside_other_writes():
    with led(follower_max_bytes=LIMIT) as (replica, follower):
        editions = iter("ab")

        @follower.cached(key="report")
        def report():
            follower["job"] = "report"
            return next(editions) * 2 * LIMIT

        report()
        report.refresh()
        eventually(lambda: replica.get("report", "").startswith("b"))


def test_the_latest_change_of_an_uncached_key_is_that_of_the_upstream():
    with led() as (replica, follower):
        version = replica.set("row", 1)
        assert assembly_of(follower).loads.latest("row") == version.stamp


def test_a_follower_fetches_from_the_disk_of_its_upstream(tmp_path):
    with Node(listen="127.0.0.1:0", control=False, path=tmp_path, maxsize=50) as replica:
        assert replica.wait_ready(20)
        replica["session"] = "Ada"
        replica.set_many(dict.fromkeys(range(100), "page"))
        assert "session" not in replica
        with following(address_of(replica)) as follower:
            assert follower.fetch("session") == "Ada"


@pytest.mark.parametrize("named", [(), ("other",), ("row",)])
def test_a_decision_on_a_key_that_it_has_not_named_is_reported(named):
    with led() as (_, follower):
        state, reported = assembly_of(follower).state, []
        state.backend.undeclared = reported.append
        follower["row"] = "cached"
        state.decide(lambda reading: state.backend.entry("row", reading), named)
        assert reported == ([] if "row" in named else ["row"])


def test_a_follower_does_not_shorten_a_tag_that_was_extended_meanwhile():
    with led() as (replica, follower):
        follower.set("first", 0, ttl=60, tags=["team"])
        assert follower.wait_replicated(to="region", timeout=20)
        state = assembly_of(follower).state
        replica.set("month", 1, ttl=30 * DAY, tags=["team"])
        state.change(
            lambda now: state.backend.touch("__tag__:team", now.wall_ms + 1_000 * DAY, now), False, ["__tag__:team"]
        )
        assert follower.wait_replicated(to="region", timeout=20)
        assert replica.ttl("__tag__:team") > 30 * DAY


def test_a_function_of_a_follower_neither_serves_nor_replaces_a_counter():
    with led() as (replica, node):

        @node.cached(key="{key}")
        def load(key):
            node.add_tags("tag")
            return "loaded"

        replica.incr("visits")
        replica.incr("visits")
        assert (load("other"), load("visits")) == ("loaded", "loaded")
        assert node.fetch("visits") == 2


def test_an_own_increment_that_the_upstream_stamps_later_is_no_change_during_a_load(monkeypatch):
    add = Operations.add

    def add_later(operations, key, delta, expires_at, reading, **options):
        time.sleep(0.05)
        return add(operations, key, delta, expires_at, reading._replace(wall_ms=reading.wall_ms + 50), **options)

    monkeypatch.setattr(Operations, "add", add_later)
    with led() as (replica, follower):
        load = follower.cached(key="visits")(lambda: follower.wait_replicated(timeout=30) and 100)
        follower.incr("visits")
        assert load.refresh() == 100
        assert follower.wait_replicated(timeout=30)
        assert [follower["visits"], replica["visits"]] == [100, 100]
