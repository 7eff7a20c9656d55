"""What a follower shows while the successor of its replica bootstraps."""

import pytest

from crdtcache.core.map.internal_keys import TAG
from tests.protocol.following import cluster


@pytest.fixture
def world():
    return cluster("ab")


@pytest.fixture
def process(world):
    return world.follower("a")


def replace_replica(world, killed="a", successor="c"):
    world.carry()
    world.crash(killed)
    world.add(successor)
    world.upstream(successor).ready = False
    for process in world.processes:
        process.attach(successor)


def bootstrap(world):
    world.link("b", "c")
    world.run(500)
    world.upstream("c").ready = True
    world.carry()


@pytest.mark.parametrize("write", ["put", "put_pinned"])
def test_a_resent_value_stays_deleted_for_all_workers(world, process, write):
    sibling = world.follower("a")
    getattr(process.follower, write)("k", "old", 0, process.now)
    world.run(5)
    world.delete("b", "k")
    replace_replica(world)
    assert world.get("c", "k") == "old"
    assert [process.get("k"), sibling.get("k")] == [None, None]
    bootstrap(world)
    assert [process.get("k"), sibling.get("k")] == [None, None]


def test_a_hidden_value_is_found_after_the_bootstrap(world, process):
    process.put("k", "v")
    replace_replica(world)
    assert process.get("k") is None
    bootstrap(world)
    assert process.get("k") == "v"


def test_new_values_are_shared_until_the_successor_is_killed_too(world, process):
    sibling = world.follower("a")
    replace_replica(world)
    world.run(5)
    process.put("k", "new")
    world.carry()
    assert [process.get("k"), sibling.get("k")] == ["new", "new"]
    replace_replica(world, "c", "d")
    assert [process.get("k"), sibling.get("k")] == [None, None]


def test_tags_and_counters_stay_visible(world, process):
    process.put(TAG + "prices", "version")
    process.put("hits", 5)
    replace_replica(world)
    world.run(5)
    process.get("hits")
    assert process.incr("hits") == 6
    world.carry()
    assert [process.get(TAG + "prices"), process.get("hits")] == ["version", 6]


@pytest.mark.parametrize("write", ["put", "put_pinned"])
def test_a_hidden_value_can_be_touched(world, process, write):
    getattr(process.follower, write)("lock", "secret", process.now.wall_ms + 1_000, process.now)
    replace_replica(world)
    process.get("lock")
    assert process.follower.touch("lock", process.now.wall_ms + 60_000, process.now)
    world.run(2_000)
    assert world.get("c", "lock") == "secret"


def test_values_stay_hidden_however_long_the_bootstrap_takes(world, process):
    process.put("k", "v")
    replace_replica(world)
    world.run(12_000)
    assert process.get("k") is None
    bootstrap(world)
    assert process.get("k") == "v"
