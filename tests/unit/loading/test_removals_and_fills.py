"""A removal beats a running fill or load even if no tombstone shows it, and nothing else drops a fill."""

from functools import partial

import pytest

from crdtcache import Node
from crdtcache.contrib._shared.internals import Internals
from crdtcache.core.map.pattern_deletes import KeyPattern
from crdtcache.loading.transactions.tracking import current
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster
from tests.unit.loading.test_fills import elsewhere, fill, request

LATER_WRITES = {
    "set": lambda cache: cache.set("row", 2),
    "two sets": lambda cache: (cache.set("row", 1), cache.set("row", 2)),
    "set_many": lambda cache: cache.set_many({"row": 2}),
    "add": lambda cache: cache.add("row", 2),
    "pin": lambda cache: cache.set("row", 2, 60, pin=True),
    "incr": lambda cache: cache.incr("row", 2),
    "fill": lambda cache: fill(cache, "row", 2),
    "load": lambda cache: cache.get_or_set("row", lambda: 2),
}


@pytest.mark.parametrize("write", LATER_WRITES)
@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_a_later_write_hides_no_delete_and_counts_as_none(write, is_deleted_first):
    cache = Node()
    with request():
        if is_deleted_first:
            elsewhere(cache.delete, "row")
        cache.get("row")
        if not is_deleted_first:
            elsewhere(cache.delete, "row")
        elsewhere(LATER_WRITES[write], cache)
        cache["row"] = "mine"
    assert cache["row"] == ("mine" if is_deleted_first else 2)


@pytest.mark.parametrize("deletes", [False, True])
def test_a_delete_reaches_the_fill_of_another_host_although_its_write_is_replaced_before_it_is_sent(deletes):
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        europe, america = cluster
        with request():
            america.get("row")
            cluster.cut("eu", "us")
            cluster.advance(0.01)
            elsewhere(europe.delete if deletes else lambda key: europe.set(key, "first"), "row")
            elsewhere(europe.set, "row", "theirs")
            cluster.heal()
            assert cluster.converged()
            america["row"] = "mine"
        assert cluster.converged()
        assert europe["row"] == america["row"] == ("theirs" if deletes else "mine")


@pytest.mark.parametrize(("is_removal", "expected"), [(False, "done"), (True, None)])
def test_of_the_changes_shortly_before_the_miss_only_a_removal_ends_a_fill(is_removal, expected):
    """A slow clock may have stamped a later delete so early. A value is only an earlier state."""
    with MemoryCluster(2) as cluster:
        web, worker = cluster
        cluster.cut(0, 1)
        if is_removal:  # `Node.delete` would wait a second for the cut link
            web._state.change_now(lambda now: web._state.backend.delete("task", now), None)
        else:
            web["task"] = "sent"
        cluster.advance(0.05)
        elsewhere(fill, worker, "task", "done")
        cluster.heal()
        assert cluster.converged()
        assert web.get("task") == worker.get("task") == expected


@pytest.mark.replica_only("the test is slow, and the replica decides")
def test_a_full_cache_tells_the_keys_of_a_bulk_delete_from_all_others():
    cache = Node(listen=None, clock=FakeClock(), max_bytes=500_000)
    cache.set_many({f"page:{number}": "x" * 1_000 for number in range(600)})
    deleted = [f"row:{number}" for number in range(8_000)]
    kept = [f"kept:{number}" for number in range(50)]
    with request():
        cache.get_many([*deleted[::160], *kept, "roster"])
        elsewhere(cache.invalidate_tags, "team")
        elsewhere(cache.delete_many, deleted)
        cache.set_many(dict.fromkeys([*deleted[::160], *kept], "mine"))
        cache.set("roster", "old", tags=["team"])
    assert sorted(cache.get_many([*deleted[::160], *kept, "roster"])) == sorted(kept)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_long_load_loses_to_a_delete_beyond_a_partition(is_deleted):
    with MemoryCluster(2) as cluster:
        here, there = cluster

        def report():
            cluster.clock.tick(5)
            elsewhere(there.delete, "report" if is_deleted else "other")
            cluster.clock.tick(100)
            return "old"

        cluster.cut(0, 1)
        here.get_or_set("report", report)
        cluster.heal()
        assert cluster.converged()
        assert here.get("report") == there.get("report") == (None if is_deleted else "old")


def delete_pattern(cache, pattern):
    wanted = KeyPattern("", pattern, "")
    Internals(cache).note_pattern_delete(wanted)
    cache.delete_many(Internals(cache).matches(wanted, checks=False).unchecked)


@pytest.mark.parametrize("pattern", ["menu:*", "men*", "*:en", "m?nu:[de]n"])
@pytest.mark.parametrize("has_tombstone", [False, True])
def test_a_pattern_beats_the_running_loads_and_fills_of_its_keys_only(pattern, has_tombstone):
    cache = Node()

    def read():
        elsewhere(delete_pattern, cache, pattern)
        return "old"

    if has_tombstone:
        cache.delete("menu:en")
    cache.get_or_set("menu:en", read)
    cache.get_or_set("loaded", read)
    with request():
        assert not cache.get_many(["menu:en", "filled"])
        cache.set_many(dict.fromkeys(["menu:en", "filled"], read()))
    assert sorted(cache) == ["filled", "loaded"]


@pytest.mark.parametrize("write", LATER_WRITES)
@pytest.mark.parametrize("has_tombstone", [False, True])
def test_a_write_after_the_delete_of_a_pattern_is_kept(write, has_tombstone):
    cache = Node()
    if has_tombstone:
        cache.delete("row")
    delete_pattern(cache, "r*")
    elsewhere(LATER_WRITES[write], cache)
    assert len(cache) == 1  # a round trip, after which the replica has judged the write
    assert cache["row"] == 2


def test_a_pattern_ends_the_earlier_values_of_a_host_that_was_cut_off():
    with MemoryCluster(2) as cluster:
        here, there = cluster
        cluster.cut(0, 1)
        there.get_or_set("menu:loaded", lambda: "old")
        there.set_many({"menu:set": "old", "other": "kept"})
        assert there.add("menu:added", "old")  # as by Django's `get_or_set`
        cluster.advance(0.01)
        delete_pattern(here, "menu*")
        cluster.advance(0.01)
        there["menu:later"] = "kept"
        assert there.add("menu:code", "kept", ttl=60, confirm="region")
        cluster.heal()
        assert cluster.converged()
        assert dict(here) == dict(there) == dict.fromkeys(["other", "menu:later", "menu:code"], "kept")
        assert there.add("menu:added", "new")
        assert cluster.converged()
        assert here["menu:added"] == "new"


@pytest.mark.parametrize("patterns", [1, 100])
def test_a_transaction_that_never_writes_remembers_only_so_many_clears_and_sets(monkeypatch, patterns):
    monkeypatch.setattr("crdtcache.loading.transactions.key_calls.MOST_BEFORE_A_WRITE", 10)
    cache = Node()
    with cache.deferred():
        [transaction] = current()
        transaction.wrote = False  # as the session of a job that only reads
        for number in range(100):
            Internals(cache).clear_and_repeat(number % patterns, bool)
            cache[f"row:{number}"] = number
        [calls] = transaction.key_calls.values()
        assert max(len(calls.clears), len(calls.written)) <= 10
    assert len(cache) == 100


@pytest.mark.parametrize("write", ["set", "delete", "put"])
def test_an_adapter_counts_only_the_changes_after_the_start_of_its_load(write):
    cache = Node()
    internals = Internals(cache)
    put = cache.cached(key="row")(lambda: 0).put
    change = {"set": partial(cache.set, "row", 1), "delete": partial(cache.delete, "row"), "put": partial(put, 1)}
    change[write]()
    start = internals.begin_load("row")
    assert not internals.has_changed("row", start)
    change[write]()
    assert internals.has_changed("row", start)
