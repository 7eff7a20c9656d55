"""Before a replica leaves, another one holds everything."""

from dataclasses import replace

import pytest

from crdtcache.core.entry import VALUE
from crdtcache.tuning import Tuning
from crdtcache_sim.engine.manual import FAST, World


def handed_over(world: World, name: str, limit_ms: int = 3_000) -> bool:
    """Whether `name` may leave within this time."""
    end = world.now_ms + limit_ms
    while not world[name].handover.step(world.reading(name)):
        if world.now_ms >= end:
            return False
        world.run(10)
    return True


def test_a_replica_without_peers_leaves_at_once():
    world = World("a")
    world.put("a", "x", 1)
    assert world["a"].handover.step(world.reading("a"))


def test_a_member_that_has_everything_is_known_after_one_question():
    world = World("ab", tuning=replace(FAST, context_ms=60_000))
    world.link_all()
    world.put("a", "x", 1)
    world.run(20)
    assert not world["a"].handover.step(world.reading("a"))
    world.run(20)
    assert world["a"].handover.step(world.reading("a"))


def test_entries_of_processes_that_are_gone_are_handed_over_too():
    world = World("ab")
    world.link_all()
    for i in range(50):
        world.put("b", i, i)
        world.run(10)
    world.cut_off("b")
    del world.nodes["b"]
    world.add("c")
    world.link("a", "c")
    assert world["a"].handover.left_behind() == 50
    assert handed_over(world, "a")
    assert len(world.visible("c")) == 50
    assert world["c"].map.context.last.keys() == world["a"].map.context.last.keys()  # it accounts for them, too


def test_a_large_value_has_arrived_before_its_writer_leaves():
    world = World("ab", tuning=FAST)
    world.link_all()
    world.run(100)
    large = bytes(200_000)
    world.put("a", "page", large)
    a, b = world["a"], world["b"]
    while not a.handover.step(world.reading("a")):
        for source, target in ("ab", "ba"):
            world.pump(source, target)
            world.deliver(source, target)
        world.step(1)
    entry = b.table.visible("page")
    assert entry is not None
    assert entry[VALUE] == large


def test_a_large_value_that_no_member_wants_delays_the_end_by_a_second():
    world = World("a")
    world.add("b", max_value_bytes=2_000)
    world.link_all()
    world.run(100)
    world.put("a", "page", bytes(5_000))
    world.run(100)
    assert not handed_over(world, "a", 500)
    assert world["a"].handover.left_behind() == 1
    assert handed_over(world, "a", 1_500)


def test_a_member_that_is_still_being_filled_is_not_enough():
    world = World("ab")
    world.link_all()
    for i in range(200):
        world.put("a", i, i)
        world.run(10)
    world.add("c")
    world.link("b", "c")
    world.cut("a", "b")
    world.link("a", "c")
    while not handed_over(world, "a", 0):
        assert world.now_ms < 60_000
        world.run(10)
    assert len(world.visible("c")) == 200


def test_a_member_whose_link_is_lost_for_a_moment_is_waited_for():
    world = World("a")
    world.put("a", "x", 1)
    world.add("b")
    world.link_all()
    assert not world["a"].handover.step(world.reading("a"))
    world.cut("a", "b")
    assert not handed_over(world, "a", 500)
    world.link("a", "b")
    assert handed_over(world, "a")
    assert world.get("b", "x") == 1


def test_entries_that_no_member_accounts_for_are_handed_over():
    world = World("a")
    lost = World("x", origins={"x": 5})
    lost.put("x", "key", 1)
    world["a"].persistence.restore(list(lost["x"].table.entries.items()), world.reading("a"))
    world.run(100)
    world.add("b")
    world.link("a", "b")
    world.run(10)
    assert handed_over(world, "a")
    assert world.get("b", "key") == 1


def test_two_that_leave_at_the_same_time_do_not_rely_on_each_other():
    world = World("ab")
    world.link_all()
    world.put("a", "x", 1)
    world.run(500)
    world.add("c")
    leaving = dict.fromkeys("ab")
    for name in leaving:
        world[name].handover.step(world.reading(name))
    world.run(10)
    world.link("a", "c")
    while leaving:
        for name in list(leaving):
            if world[name].handover.step(world.reading(name)):
                world.cut_off(name)
                del leaving[name]
        world.run(10)
    assert world.get("c", "x") == 1


@pytest.mark.parametrize("has_evicted", [False, True])
def test_a_small_replica_names_its_hot_keys_to_a_larger_one_only_if_it_had_to_choose(has_evicted):
    world = World("ab", max_bytes=10**8)
    world.add("small", max_bytes=10**5)
    world.put("small", "k", "v")
    world.calm()
    world.run(300)
    world["small"].map.journal.evicted = int(has_evicted)
    while not world["small"].handover.step(world.reading("small")):
        assert world.now_ms < 10_000
        world.run(10)
    assert world["small"].handover._named is has_evicted


def cut_in_a_handover() -> World:
    """The link of "a" breaks when "b" has ten values, and lacks a large one."""
    world = World("ab", tuning=Tuning())
    world.link_all()
    for number in range(10):
        world.put("a", number, number)
    world.run(3_000)
    world.put("a", "page", bytes(200_000))
    assert not world["a"].handover.step(world.reading("a"))
    world.cut("a", "b")
    return world


def test_a_handover_goes_on_when_its_only_link_is_back_after_seconds():
    world = cut_in_a_handover()
    assert not handed_over(world, "a", 3_000)
    world.link("a", "b")
    assert handed_over(world, "a")
    assert world.get("b", "page") == bytes(200_000)
    assert not world["a"].handover.is_cut_off()


def test_a_handover_whose_link_stays_away_counts_only_what_the_member_lacks():
    world = cut_in_a_handover()
    assert handed_over(world, "a", 60_000)
    assert world["a"].handover.is_cut_off()
    assert world["a"].handover.left_behind() == 1


def test_a_handover_does_not_wait_for_a_member_at_whose_address_nothing_listens():
    world = cut_in_a_handover()
    world.run(1_000)
    world["a"].links.dial_failed(world["b"].profile.advertise, world.reading("a"), port_closed=True)
    assert handed_over(world, "a", 0)
    assert not world["a"].handover.is_cut_off()
