"""L7: a miss waits for another region no longer than its source would take."""

import threading

import pytest

from crdtcache.node import assembly_of
from crdtcache.process.wait import now
from tests.waiting import eventually


def evicted(cluster, keys, but=(), value="row"):
    cluster[0].set_many(dict.fromkeys(keys, value))
    cluster.advance("2s")
    for node in cluster:
        for key in keys if node not in but else ():
            node.evict(key)


def asked(node) -> int:
    """How many requests for values `node` has answered."""
    return node.stats()["parts_sent"]


def function_of(cluster, node, took_s, **options):
    """A cached function that takes `took_s`, and has run once."""

    @node.cached(key="row:{number}", **options)
    def load(number):
        cluster.advance(took_s)
        return "loaded"

    load(-1)
    return load


@pytest.mark.parametrize("single_flight", [True, False])
def test_a_quick_function_asks_only_its_own_region(world, single_flight):
    cluster = world(4)
    eu, us, ap, neighbour = cluster
    load = function_of(cluster, eu, 0.005, single_flight=single_flight)
    evicted(cluster, ["row:1"])
    evicted(cluster, ["row:2"], but=[neighbour])
    assert (load(1), load(2)) == ("loaded", "row")
    cluster.advance("1s")
    assert (asked(neighbour), asked(us), asked(ap)) == (2, 0, 0)


def test_a_slower_function_asks_the_regions_that_can_answer_in_its_time(world):
    cluster = world()
    eu, us, ap = cluster
    load = function_of(cluster, eu, 0.13)
    evicted(cluster, ["row:1"], but=[ap])
    evicted(cluster, ["row:2"], but=[us])
    assert (load(2), load(1)) == ("row", "loaded")
    assert asked(ap) == 0


@pytest.mark.parametrize("size", [10, 100_000])
def test_fetch_asks_all_other_regions_at_once(world, size):
    cluster = world(9)
    eu, keeper, loads = cluster[0], cluster[8], assembly_of(cluster[0]).loads
    evicted(cluster, ["row"], but=[keeper], value=b"x" * size)
    before = [asked(node) for node in cluster]
    assert loads.begin_fetch("row")
    cluster.advance("81ms")
    assert all(asked(node) > count for node, count in list(zip(cluster, before, strict=True))[1:])
    cluster.advance("80ms" if size == 10 else "1s")
    assert eu["row"] == b"x" * size


def test_a_version_that_nobody_has_is_asked_for_once(world):
    cluster = world()
    eu, us, _ = cluster
    evicted(cluster, ["row"])
    assert eu.fetch("row") is None
    cluster.advance("10s")
    assert eu.fetch("row") is None
    assert asked(us) == 1
    evicted(cluster, ["row"], but=[us], value="next")
    assert eu.fetch("row") == "next"


def test_a_member_that_returns_is_asked_for_what_nobody_had(world):
    cluster = world()
    eu, _, ap = cluster
    evicted(cluster, ["row"], but=[ap])
    cluster.cut("ap")
    assert eu.fetch("row") is None
    cluster.heal()
    cluster.advance("5s")
    assert eu.fetch("row") == "row"


def test_a_batch_asks_for_all_its_values_in_one_round_trip(world):
    cluster = world()
    eu, us, _ = cluster
    load = eu.cached_many(key="row:{}")(lambda ids: dict.fromkeys(ids, "loaded"))
    evicted(cluster, [f"row:{number}" for number in range(10)], but=[us])
    began = now()
    assert load(range(10)) == dict.fromkeys(range(10), "row")
    assert now() - began < 0.16


def test_a_far_load_is_awaited_only_as_long_as_the_function_takes_here(world):
    cluster = world(4)
    eu, _, ap, neighbour = cluster
    load = function_of(cluster, eu, 0.02)
    assert assembly_of(ap).loads.announce("row:1", 10_000)
    cluster.advance("100ms")
    began = now()
    assert load(1) == "loaded"
    assert now() - began < 0.2
    cluster.advance()
    assert neighbour["row:1"] == "loaded"


def test_a_near_load_is_awaited_to_its_end(world):
    cluster = world(4)
    eu, neighbour = cluster[0], cluster[3]
    load, results = function_of(cluster, eu, 0.02), []
    assert assembly_of(neighbour).loads.announce("row:1", 10_000)
    cluster.advance()
    caller = threading.Thread(target=lambda: results.append(load(1)))
    began = now()
    caller.start()
    eventually(lambda: now() - began > 0.2)
    neighbour["row:1"] = "theirs"
    caller.join()
    assert results == ["theirs"]
