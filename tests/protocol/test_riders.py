"""N18: the result of a worker's quick load gets no frame of its own, and an invalidation beats it all the same."""

import pytest

from crdtcache.cache.local_add import add_here
from crdtcache.core.entry import DEAD, STATE
from crdtcache.core.spread import forwarding, roll_call
from tests.protocol.following import cluster


@pytest.fixture
def world():
    world = cluster("abc")
    world.run(10_000)
    return world


@pytest.fixture
def worker(world):
    worker = world.follower("a")
    world.carry()
    return worker


def load(worker, key, *, sends=True):
    """Give the upstream a result, marked as that of a quick load."""
    assert worker.get(key) is None
    assert worker.follower.put_loaded(key, "loaded", 0, worker.follower.began(key, worker.now), worker.now)
    worker.follower.queue.unsent[-1].may_ride = True
    if sends:
        worker.send()


def test_it_wakes_no_link_before_the_next_gossip(world, worker):
    load(worker, "k")
    assert world["a"].ready() == []
    world.step(world.tuning.context_ms)
    assert len(world["a"].ready()) == 2
    world.carry()
    assert world.everywhere("k") == ["loaded"] * 3


@pytest.mark.parametrize("change", [lambda worker: worker.put("other", 1), lambda worker: worker.delete("other")])
def test_any_other_write_leaves_at_once_and_takes_it_along(world, worker, change):
    load(worker, "k")
    change(worker)
    worker.send()
    world.carry()
    assert world.everywhere("k") == ["loaded"] * 3


def test_only_so_many_wait(world, worker):
    for number in range(forwarding._MOST_RIDERS + 1):
        assert world["a"].ready() == []
        load(worker, number)
    world.carry()
    assert world.everywhere(0) == ["loaded"] * 3


def test_a_delete_on_a_host_that_lacks_it_wins(world, worker):
    load(worker, "k")
    assert world.get("b", "k") is None
    world.delete("b", "k")
    world.step(world.tuning.context_ms)
    world.carry()
    assert [world.held(name, "k")[STATE] for name in "abc"] == [DEAD] * 3


def add(world, key, *, pin):
    assert add_here(world["b"].operations, key, "added", 0, world.reading("b"), counter=False, pin=pin)
    world.carry(("b", "a"), ("b", "c"))


@pytest.mark.parametrize("pin", [True, False])
@pytest.mark.parametrize("keys", ["k", "klmno"], ids=["alone", "in a batch"])
def test_it_loses_to_an_add_that_has_won_while_it_waited_in_its_worker(world, worker, keys, pin):
    assert not any(map(worker.get, keys))
    for key in keys:
        load(worker, key, sends=False)
    world.step(20)
    add(world, "k", pin=pin)
    worker.put("other", 1)
    worker.exchange()
    world.run(5_000)
    assert [*world.everywhere("k"), worker.get("k")] == ["added"] * 4


def test_a_load_that_follows_an_add_replaces_it(world, worker):
    add(world, "k", pin=True)
    assert worker.get("k") == "added"
    worker.follower.put_loaded("k", "loaded", 0, worker.follower.began("k", worker.now), worker.now)
    worker.exchange()
    world.carry()
    assert world.everywhere("k") == ["loaded"] * 3


def test_a_roll_call_sends_it_to_all(world, worker):
    load(worker, "k")
    world.delete("b", roll_call.KEY)
    world["b"].acks.ask(world.reading("b"))
    world.carry(("b", "a"))
    worker.exchange()
    world.step(5)  # the ack waits until the worker's next write would be the newer one
    assert len(world["a"].ready()) == 1
    worker.exchange()
    assert len(world["a"].ready()) == 2


@pytest.mark.parametrize(("name", "offset_ms"), [("a", 50), ("b", -50), ("c", 50)])
def test_it_leaves_at_once_while_any_clock_is_off(world, worker, name, offset_ms):
    world.offset_ms[name] = offset_ms
    world.run(5_000)
    load(worker, "k")
    assert len(world["a"].ready()) == 2
