"""R1 to R4 on replicas that are driven by hand."""

from __future__ import annotations

import pytest

from crdtcache.cluster.replica_conditions import search_of
from crdtcache.core.members.control_link import JoinStage
from crdtcache.core.members.redial import IN_VAIN_MS
from crdtcache.tuning import Tuning
from sim.engine.manual import World


def test_a_joiner_waits_for_later_writes_only_for_half_a_minute(monkeypatch):
    world = World("ab")
    joining = world["b"].joining
    monkeypatch.setattr(joining, "_has_all", lambda *_: False)  # as under steady writes
    joining.begin()
    world["b"].links.learn_seeds(["a:2738"], world.reading("b"))
    world.link("b", "a")
    world.run(IN_VAIN_MS - 1_000, 100)
    assert not joining.ready
    world.run(2_000, 100)
    assert joining.ready


@pytest.mark.parametrize(("former", "stage"), [(None, JoinStage.REFUSED), ("killed", JoinStage.READY)])
def test_a_refusal_stops_a_new_replica_but_not_the_successor_of_a_member(former, stage):
    world = World("a")
    replica, reading = world["a"], world.reading("a")
    replica.joining.begin_again(former)
    replica.links.learn_seeds(["other:2738"], reading)
    replica.links.directory.book.refused("other:2738", reading.mono_ns, foreign=True)
    world.run(200)
    assert replica.joining.stage is stage


def test_a_doubt_of_the_driver_delays_the_founding_until_it_ends():
    world = World("a")
    replica, reading = world["a"], world.reading("a")
    replica.joining.begin()
    replica.joining.doubt("neighbours", holds=True)
    replica.links.learn_seeds(["127.0.0.1:2738"], reading)
    replica.links.directory.book.failed("127.0.0.1:2738", reading.mono_ns, own=True)
    world.run(50)
    assert not replica.joining.ready
    replica.joining.doubt("neighbours", holds=False)
    assert replica.joining.due_ns <= world.reading("a").mono_ns
    world.step(0)
    assert replica.joining.ready


def test_a_refused_replica_hopes_while_a_seed_has_not_answered():
    world, seeds = World("a"), ["one:2738", "two:2738"]
    replica = world["a"]
    replica.joining.begin()
    replica.links.learn_seeds(seeds, world.reading("a"))
    for seed in seeds:
        assert not replica.joining.is_hopeless()
        world.run(200)  # it dials
        book, now = replica.links.directory.book, world.reading("a").mono_ns
        book.refused(seed, now, foreign=True)
        book.failed(seed, now)
        world.run(200)
    assert replica.joining.is_hopeless()


def test_a_bootstrap_that_takes_longer_than_half_a_minute_is_awaited(monkeypatch):
    world = World("ab")
    joining = world["b"].joining
    monkeypatch.setattr(joining, "_has_all", lambda *_: False)
    monkeypatch.setattr(joining, "_missing", lambda: lambda _: False)
    joining.begin()
    world["b"].links.learn_seeds(["a:2738"], world.reading("b"))
    world.link("b", "a")
    world.run(IN_VAIN_MS + 1_000, 100)
    assert not joining.ready


def test_two_linked_successors_found_a_cluster_at_once():
    world = World("ab")
    for name in "ab":
        world[name].joining.begin_again("killed")
    world.link("a", "b")
    world.run(500)
    assert [world[name].joining.ready for name in "ab"] == [True, True]


@pytest.mark.parametrize("seed", ["silent", "unresolved", "idle"])
def test_only_an_answer_ends_the_wait_before_the_join_timeout(seed):
    world = World("a", tuning=Tuning(join_ms=100_000))
    replica = world["a"]
    replica.joining.begin()
    replica.joining.doubt("names", holds=seed == "unresolved")
    replica.links.learn_seeds(["10.0.0.2:2738"], world.reading("a"))
    world.run(200)
    replica.links.dial_failed("10.0.0.2:2738", world.reading("a"), vacant=seed != "silent")
    world.run(70_000, 500)
    assert replica.joining.ready == (seed == "idle")
    if seed != "idle":
        [condition] = search_of(replica, world.reading("a").mono_ns)
        assert ("10.0.0.2:2738" if seed == "silent" else "the lookup of peers=") in condition.text
        assert "CRDTCACHE_JOIN_TIMEOUT" in condition.text
    world.run(61_000, 500)
    assert replica.joining.ready
