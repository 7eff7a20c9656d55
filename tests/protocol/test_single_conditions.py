"""Conditions of the core that random runs rarely need. Each test fails if its one line is changed."""

from __future__ import annotations

from dataclasses import replace

from crdtcache.core.clock import COUNTER_BITS
from crdtcache.core.entry import EXPIRES, live_entry
from crdtcache.core.map.lwwmap import Verdict
from crdtcache.core.members.readiness import JoinStage
from sim.engine.manual import FAST, HOUR_MS, World
from tests.protocol.test_rounds import FLAGS, Cluster
from tests.unit.core.map.test_checkpoint import Disk, restarted


def test_a_second_fold_keeps_the_total_of_the_first():
    world = World("abc", tuning=replace(FAST, fold_ms=100))
    world.link_all()
    for name, amount in (("b", 30), ("c", 10)):
        world[name].operations.add("hits", amount, 0, world.reading(name))
        world.run(200)
        world["a"].map.counters.fold("hits", world.reading("a"))
        world.run(200)
    assert [world.get(name, "hits") for name in "abc"] == [40] * 3


def test_a_tombstone_waits_for_a_load_that_began_before_it():
    """Node b is heard after the delete, and stores its load without having heard of the delete."""
    world = World("ab")
    world.link_all()
    world.run(100)
    as_of = world["b"].operations.began("k", world.reading("b"))
    world.run(10)
    world.delete("a", "k")
    for _ in range(25):
        world.step(10)
        world.carry(("b", "a"))
    world.cut("a", "b")
    assert world["b"].operations.put_loaded("k", "stale", 0, as_of, world.reading("b"))
    world.run(3 * FAST.min_dead_age_ms)
    world.link("a", "b")
    world.inject("b", "a")
    assert world["a"].map.offer("k", world.held("b", "k"), world.reading("a"), None) is Verdict.BEATEN


def test_the_touch_of_a_follower_concerns_only_the_version_that_it_saw():
    world = World("a")
    seen = world.put("a", "k", "old", 1_000)
    current = world.put("a", "k", "new", 5_000)
    now = world.reading("a")
    world["a"].relay.touch("k", seen, now.wall_ms + HOUR_MS, now)
    assert world.held("a", "k")[EXPIRES] == now.wall_ms + 5_000
    world["a"].relay.touch("k", current, now.wall_ms + HOUR_MS, now)
    assert world.held("a", "k")[EXPIRES] == now.wall_ms + HOUR_MS


def test_a_version_that_only_a_dot_covers_stays_removed_after_a_restart():
    world = World("a")
    disk, now = Disk(world["a"]), world.reading("a")
    stray = live_entry(now.wall_ms << COUNTER_BITS, 77, 0, "old")
    world["a"].map.offer("k", stray, now, None)
    assert world["a"].map.gone("k", stray[:2], now)
    disk.save()
    assert restarted(world, "a", disk)
    assert world["a"].map.offer("k", stray, world.reading("a"), None) is Verdict.GONE


def begun_round():
    """A round of node a, whose span has the flags. Only b uses them, and it has not heard of the round yet."""
    world = Cluster("ab")
    world.write("b", FLAGS, "b", value="hot")
    world.stream("a", 100)
    while world["a"]._parts.rounds._round is None:
        world.pages += 1
        world.put("a", f"page:{world.pages}", "x")
        for key in FLAGS:
            world["b"].table.promote(key)
        world["b"]._parts.rounds.may_begin = False
        world.step(10)
        if world["a"]._parts.rounds._round is None and not world["a"].map.journal.notes:
            world.carry()
    return world


def test_a_round_waits_for_the_writes_before_the_last_part_of_an_answer():
    """They may be further names. Here the last part comes alone, as after a gap."""
    world = begun_round()
    world.carry(("a", "b"))
    for _ in range(5):
        world.step(FAST.sweep_ms)
    for key in [key for key in world["b"].table.entries if key[:2] == (b"crdtcache names", world["b"].origin)]:
        world["a"].map.offer(key, world.held("b", key), world.reading("a"), None)
    for _ in range(8):
        world.step(FAST.sweep_ms)
    assert world["b"].origin in world["a"]._parts.rounds._round.done
    assert world["a"].report.stats()["forgotten"] == 0
    world.run(200)
    assert world["a"].report.stats()["forgotten"] > 0


def test_a_key_that_is_touched_during_a_round_is_named():
    """Another member may not have the touch yet, and then finds the key in the span."""
    world = begun_round()
    rounds, current = world["b"]._parts.rounds, world["a"]._parts.rounds._round
    world.step(5)
    assert world.touch("b", FLAGS[0], HOUR_MS)
    assert rounds._is_at_stake(current, FLAGS[0])


def test_a_founder_waits_for_a_linked_replica_that_still_searches():
    """That one may yet find a ready member. Both would be ready and empty before."""
    world = World("ab", seeded=True)
    for name, seeds in (("a", ["b:2738"]), ("b", ["a:2738", "c:2738"])):
        world[name].joining.begin()
        world[name].links.learn_seeds(seeds, world.reading(name))
    world.link("a", "b")
    world.run(5_000, 50)
    assert [world[name].joining.stage for name in "ab"] == [JoinStage.EXHAUSTED, JoinStage.SEARCHING]
