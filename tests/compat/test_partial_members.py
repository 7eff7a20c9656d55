"""Replicas serve the members of release 0.2.0 that hold only some keys. `p` is such a member."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from crdtcache.core.compat import TopologyWithPartial
from crdtcache.core.entry import DEAD, STATE
from crdtcache.core.spread.topology import ReceivedAs, Receiver
from crdtcache.core.wire.messages import Gone, Question
from crdtcache.tuning import Tuning
from sim.engine import released
from sim.engine.manual import FAST, HOUR_MS, World

QUIET = replace(FAST, compare_ms=HOUR_MS, compare_remote_ms=HOUR_MS, log_records=1_000)
PARTIAL = {"released": True, "partial": True}


def beside(names="ab", **tuning):
    world = World(names, tuning=replace(QUIET, **tuning))
    world.add("p", **PARTIAL)
    world.link_all()
    world.run(200)
    return world


def ask(world, key, name="p"):
    """What a partial member shows after it has asked for `key`."""
    world[name].operations.fetch_value(key, world.reading(name))
    world.carry()
    return world.get(name, key)


@pytest.mark.parametrize(("sizes", "partial"), [((2,), 1), ((49,), 48), ((3, 40), 3), ((20, 49), 19), ((60, 200), 59)])
def test_both_releases_compute_the_same_receivers_and_links(sizes, partial):
    rng, topology = random.Random(1), released.module("core.exchange.topology")
    places = [
        Receiver(rng.randrange(1, 1 << 64), f"r{region}", number < partial)
        for region, size in enumerate(sizes)
        for number in range(size)
    ]
    origins = {place.origin for place in places}
    for place in [place for place in places if not place.partial][:30]:
        new = TopologyWithPartial(place.origin, place.region, 24, 8)
        old = topology.Spread(place.origin, place.region, 24, 8)
        new.see(places), old.see(places)
        assert new.neighbours() == old.neighbours()
        assert new.targets(place.origin, ReceivedAs.WRITER, origins) == old.targets(
            place.origin, topology.Role["WRITER"], origins
        )
        for writer in rng.sample(places, 2):
            for role in (ReceivedAs.MEMBER, ReceivedAs.GATEWAY, ReceivedAs.PULLED):
                assert new.targets(writer.origin, role, origins) == old.targets(
                    writer.origin, topology.Role(role), origins
                )


def test_an_answer_has_all_registers_of_a_counter_and_the_clears_of_its_namespace():
    world = beside()
    world["a"].operations.clear_namespace("page", world.reading("a"))
    world.run(50)
    for name in "ab":
        world[name].operations.add("page:hits", 2, 0, world.reading(name))
    world.run(50)
    assert ask(world, "page:hits") == 4


def test_a_replica_that_is_behind_says_so():
    world = beside()
    world.put("a", "k", "old")
    world.run(50)
    world.cut("a", "b")
    world.run(50)
    world.put("b", "k", "new")
    world.run(20)
    world.cut("b", "p")
    assert world["p"].report.has_seen(world["b"].operations.written)
    assert (world.get("a", "k"), ask(world, "k")) == ("old", None)


def test_the_disk_of_a_partial_member_opens_whole():
    world = World("")
    old = world.add("p", **PARTIAL)
    old.persistence.track()
    clear_version = old.operations.clear(world.reading("p"))
    world.put("p", "kept", 1), world.put("p", "deleted", 2), world.delete("p", "deleted")
    old.operations.add("hits", 3, 0, world.reading("p"))
    entries, accounted = old.persistence.checkpoint()
    new = world.add("p")
    new.persistence.restore(list(entries.items()), world.reading("p"), accounted.clear_version, accounted.stamp)
    assert new.persistence.account(accounted, whole=True)
    world.add("b")
    world.calm()
    world.check()
    for name in "pb":
        assert [world.get(name, key) for key in ("kept", "deleted", "hits")] == [1, None, 3]
        assert world[name].map.context.clear_version == clear_version


def test_it_asks_for_a_key_and_then_hears_of_each_change() -> None:
    world = beside()
    world.put("a", "k", 1)
    world.run(50)
    assert ask(world, "k") == 1
    world.put("b", "k", 2)
    world.run(50)
    assert world.get("p", "k") == 2
    world.delete("a", "k")
    world.run(50)
    assert world.get("p", "k") is None


def test_it_may_ask_for_many_keys_at_once() -> None:
    """The answers were made at once. They were more than may wait for a link, so each full member closed its own."""
    world = World("ab", tuning=Tuning())
    world.add("p", **PARTIAL)
    world.link_all()
    for number in range(200):
        world.put("a", number, "x" * 30_000)
    world.run(500, 100)
    assert all(world["p"].operations.fetch_value(number, world.reading("p")) for number in range(200))
    world.run(200)
    assert len(world.visible("p")) == 200
    assert not world["a"].report.stats()["links_broken"]


def test_it_is_notified_of_removals_that_are_in_no_log() -> None:
    world = beside()
    world.put("a", "k", "old")
    world.run(100)
    assert ask(world, "k") == "old"
    world.inject("b", "a", Gone([("k", *world["a"].operations.written)]))
    world.run(100)
    assert world.get("a", "k") is None
    assert world.get("p", "k") is None


def test_it_is_notified_if_its_touch_came_too_late() -> None:
    """The entry had died on all others. This node alone went on showing it, until the end of the new expiry."""
    world = beside(gc_hold_ms=100)
    world.put("a", "k", 1, ttl_ms=100)
    world.run(50)
    assert ask(world, "k") == 1
    world.cut_off("p")
    assert world.touch("p", "k", 0)
    world.run(600)
    assert world.held("a", "k")[STATE] == DEAD
    world.link_all()
    world.run(300)
    assert [world.get(name, "k") for name in "abp"] == [None] * 3


def test_it_is_notified_if_its_touch_of_a_counter_came_too_late() -> None:
    """Another node had added to the counter meanwhile, so the touch was one of an older version."""
    world = beside(gc_hold_ms=100)
    world["a"].operations.add("hits", 1, world.wall_ms("a") + 100, world.reading("a"))
    world.run(50)
    assert ask(world, "hits") == 1
    world.run(30)
    world.cut_off("p")
    world["a"].operations.add("hits", 1, 0, world.reading("a"))
    assert world.touch("p", "hits", 0)
    world.run(600)
    world.link_all()
    world.run(300)
    assert [world.get(name, "hits") for name in "ap"] == [None, None]


def test_a_new_one_is_ready_at_once_without_any_entry() -> None:
    world = World("ab", tuning=QUIET)
    world.link_all()
    for number in range(100):
        world.put("a", f"key {number}", number)
    world.run(200)
    joined = world.add("p", **PARTIAL)
    world.link_all()
    world.run(20)
    assert joined.report.caught_up()
    assert not joined.table.entries
    assert joined.report.has_seen(world["a"].operations.written)
    assert ask(world, "key 7") == 7


def test_after_a_gap_that_no_log_fills_it_forgets_what_may_be_out_of_date() -> None:
    world = World("ab", tuning=replace(QUIET, log_records=8))
    world.add("p", **PARTIAL)
    world.link_all()
    world.put("a", "k", "old")
    world.run(100)
    assert ask(world, "k") == "old"
    world.cut_off("p")
    world.put("p", "mine", 1)
    for number in range(30):
        world.put("a", f"key {number}", number)
    world.put("a", "k", "new")
    world.run(100)
    assert world.get("p", "k") == "old"
    world.link_all()
    world.run(400)
    assert world.get("p", "k") is None
    assert world["p"].report.caught_up()
    assert [world.get(name, "mine") for name in "ab"] == [1, 1]
    assert ask(world, "k") == "new"
    assert world["a"].report.caught_up()
    world.check()


def test_it_forgets_what_a_full_one_has_changed_before_that_got_a_new_origin() -> None:
    """The clock of the full one was set back. Its log has nothing of what it did under the former origin."""
    world = World("", tuning=QUIET, corrected=True)
    world.add("p", **PARTIAL)
    world.run(100)
    a = world.add("a")
    world.link_all()
    for key in ("deleted", "set"):
        world.put("p", key, "old")
    world.run(100)
    world.cut_off("p")
    world.delete("a", "deleted"), world.put("a", "set", "new")
    for _ in range(100):  # slowly: a jump would be ignored
        world.offset_ms["a"] += 5
        world.step()
    world.put("a", "ahead", 1)
    for _ in range(3):  # one link follows another, because it greets again
        world.link_all()
        world.run(300)
    assert a.report.stats()["begun_anew"] == 1
    assert [world.get("p", key) for key in ("deleted", "set")] == [None, None]
    assert [ask(world, key) for key in ("deleted", "set")] == [None, "new"]
    world.check()


def test_it_forgets_what_a_process_had_changed_that_only_a_disk_records() -> None:
    """The next process does not adopt the context of the disk, for example because a part of that is damaged."""
    world = World("a", tuning=QUIET)
    world.add("p", **PARTIAL)
    world.link_all()
    for key in ("deleted", "set"):
        world.put("p", key, "old")
    world.run(100)
    world.cut_off("p")
    world["a"].persistence.track()
    world.delete("a", "deleted"), world.put("a", "set", "new")
    saved = [(key, entry) for key, entry in world["a"].persistence.checkpoint().entries.items() if entry is not None]
    world.add("a").persistence.restore(saved, world.reading("a"))
    world.link_all()
    world.run(300)
    assert [world.get("p", key) for key in ("deleted", "set")] == [None, None]
    assert "old" not in [ask(world, key) for key in ("deleted", "set")]
    world.check()


def test_a_new_node_gets_the_first_writes_from_others_and_the_last_ones_from_it() -> None:
    world = World("ab", tuning=replace(QUIET, log_records=8, keepalive_ms=2_000, silent_ms=6_000))
    world.add("p", **PARTIAL)
    world.link("a", "p")
    world.run(100)
    for number in range(12):
        world.put("p", f"key {number}", number)
        world.run(20)
    world.cut("a", "p")
    world.put("p", "last", 1)
    world.link("b", "p")
    world.run(50)
    world.link("a", "b")
    world.run(1_000)
    assert world["b"].report.caught_up()
    assert [world.get(name, "last") for name in "ab"] == [1, 1]


def test_its_own_writes_arrive_after_its_log_was_cut() -> None:
    world = World("ab", tuning=replace(QUIET, log_records=8))
    world.add("p", **PARTIAL)
    world.link_all()
    world.run(100)
    world.cut_off("p")
    for number in range(30):
        world.put("p", f"key {number}", number)
    world.link_all()
    world.run(1_000)
    for name in "ab":
        assert [world.get(name, f"key {number}") for number in range(30)] == list(range(30))
        assert world[name].report.caught_up()


def test_after_losing_some_of_its_writes_it_goes_on_under_a_new_origin() -> None:
    world = World("ab", tuning=replace(QUIET, log_records=8))
    p = world.add("p", **PARTIAL, max_bytes=4_000)
    world.link_all()
    world.run(100)
    former = p.origin
    world.cut_off("p")
    for number in range(30):
        world.put("p", f"key {number}", number)
    for _ in range(3):  # one link follows another, because it greets again
        world.link_all()
        world.run(1_000)
    assert p.origin != former
    assert 5 < len(p.table.entries) < 20
    for name in "ab":
        assert world[name].table.entries.keys() == p.table.entries.keys()
        assert world[name].report.caught_up()
        assert not world[name].map.context.covers(*p.operations.written._replace(origin=former))
    world.put("p", "next", 1)
    world.run(50)
    assert [world.get(name, "next") for name in "ab"] == [1, 1]
    world.check()


def test_it_fetches_a_key_from_a_member() -> None:
    world = beside()
    world.put("a", "k", 1)
    world.put("a", "page", b"x" * 5_000)
    world.run(100)
    for key, expected in (("k", 1), ("page", b"x" * 5_000), ("absent", None)):
        assert world["p"].operations.fetch_value(key, world.reading("p"))
        world.run(100)
        assert not world["p"].operations.asks(key, world.reading("p"))
        assert world.get("p", key) == expected


def test_a_node_becomes_partial_when_its_keys_alone_do_not_fit() -> None:
    world = World("ab", tuning=QUIET)
    world.add("p", released=True, max_bytes=20_000)
    world.link_all()
    world.run(200)
    for number in range(200):
        world.put("a", f"key {number}", number)
        world.run(10)
        world.link_all()
    assert world["p"].partial
    assert world["p"].table.budget.bytes <= 20_000
    assert world.get("p", "key 199") == 199
    assert world.get("p", "key 0") is None
    world.run(5_000)
    assert [len(world[name].table.entries) for name in "ab"] == [200, 200]
    assert world["p"].operations.fetch_value("key 0", world.reading("p"))
    world.run(50)
    assert world.get("p", "key 0") == 0
    world.check()


@pytest.mark.long
def test_many_partial_members_hear_of_each_write_without_a_pull() -> None:
    names = [f"p{number}" for number in range(30)]
    world = World("ab", tuning=QUIET)
    for name in names:
        world.add(name, **PARTIAL)
    world.link_all()
    world.run(500)
    world.put("p7", "k", 1)
    world.carry()
    assert {ask(world, "k", name) for name in names} == {1}
    world.put("p8", "k", 2)
    world.carry()
    assert {world.get(name, "k") for name in ("a", "b", *names)} == {2}
    assert not sum(world[name].report.stats()["pulls"] for name in names)


def test_partial_members_far_from_all_full_ones_hear_of_each_write_at_once_and_say_so() -> None:
    world = World("ab", tuning=QUIET)
    names = "pqrs"
    for name in names:
        world.add(name, **PARTIAL, region="far")
    world.link_all()
    world.run(500)
    version = world.put("a", "k", 1)
    world["a"].acks.ask(world.reading("a"))
    world.carry()
    assert len(world["a"].acks.acknowledged(version)) == 5
    assert not sum(world[name].report.stats()["pulls"] for name in names)


def test_the_link_to_a_partial_node_stays_while_the_one_that_should_serve_it_is_silent() -> None:
    """Otherwise the two closed it and connected again, every few seconds until the silent one was declared gone."""
    world = World("", tuning=QUIET)
    world.add("far", region="us")
    world.add("near", region="eu")
    world.add("p", **PARTIAL, region="eu")
    world.link("near", "p")
    world.link("far", "near")
    world.run(100)
    world.cut_off("near")
    world.link("far", "p")
    world.run(3 * QUIET.silent_ms)
    assert ("far", "p") in world.pipes


def test_it_may_ask_for_thousands_of_keys_at_once() -> None:
    """It dropped the answers to all but the last 1,024 questions. With 16,384, each full member closed its link."""
    world = World("a", tuning=Tuning())
    p = world.add("p", **PARTIAL)
    world.link_all()
    for number in range(1_500):
        world.put("a", number, number)
    world.run(500, 100)
    assert all(p.operations.fetch_value(number, world.reading("p")) for number in range(1_500))
    world.carry()
    assert len(world.visible("p")) == 1_500
    [link] = world["a"]._state.links.values()
    for number in range(20_000):
        world["a"]._state.compat.asked(link, Question(number, number, []), world.reading("a"))
    assert len(link.compat.questions) < 20_000


def test_a_full_node_gets_a_write_of_an_ended_process_for_which_it_had_no_dot() -> None:
    """The delta counted as offered, so only the partial node ever had the value."""
    world = World("a", tuning=replace(QUIET, log_records=2, dots_per_origin=1))
    for name in "pq":
        world.add(name, released=True)
        world[name].map.become_partial()
        world[name].map.absent.joined = True
    world.link("p", "q")
    world.run(100)
    for value in "old", "new":
        for number in range(6):
            world.put("q", number, value)
            world.run(20)
        world.link("a", "p")  # node a hears of q only through p, and the log of p is short
        world.run(100)
    world.cut_off("q")
    del world.nodes["q"]
    world.run(2_000)
    assert [world.get("a", number) for number in range(6)] == ["new"] * 6
