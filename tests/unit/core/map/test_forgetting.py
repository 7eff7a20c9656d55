"""Single steps by which a map forgets entries, and the horizon that remembers their times."""

import pytest

from crdtcache.core.entry import GHOST
from crdtcache.core.map import eviction, forgetting
from crdtcache.core.map.forgotten_horizon import Piece
from crdtcache.core.table import merkle_digest
from crdtcache_sim.engine.manual import FAST, WALL_MS, World
from tests.protocol.test_large_values import linked
from tests.unit.core.map.test_checkpoint import Disk


def test_a_horizon_of_another_size_raises_only_the_shares_that_overlap():
    horizon, tick = World("a", max_bytes=192_000)["a"].map.horizon, WALL_MS // 64
    horizon.merge(Piece(500, tick, [10], [0]), 1 << 63)
    (piece,) = horizon.export(0, 100)
    assert (piece.size, piece.base, list(piece.gaps)) == (1_000, tick, [20, 1])
    assert horizon.latest == ((tick + 1) * 64 << 16) - 1


def test_a_disk_may_drop_the_value_of_a_key_that_is_forgotten():
    world = World("a")
    assert eviction.drop_ghosts(world["a"].map, ["gone"], world.reading("a")) == 0


def test_one_step_drops_a_bounded_number_of_tombstones():
    world = World("ab")
    world.calm()
    for number in range(500):
        world.delete("a", number)
    world["a"].table.budget.max_bytes = 10_000
    forgetting.drop_dead(world["a"].map, world.reading("a"), 64)
    assert len(world["a"].table.entries) == 500 - 64


def test_a_key_that_is_written_during_a_clear_gets_one_event():
    world = World("a")
    for number in range(100):
        world.put("a", number, "old")
    world["a"].operations.clear(world.reading("a"))
    world.put("a", 50, "new")
    world.run(500)
    assert [change.entry[-1] for change in world.changes("a") if (change.kind, change.key) == ("set", 50)] == [
        "old",
        "new",
    ]


@pytest.mark.parametrize(("scans_above", "is_indexed"), [(1_000, True), (10, False)])
def test_in_a_large_map_only_the_second_clear_of_a_namespace_builds_an_index(monkeypatch, scans_above, is_indexed):
    world, prepared = World("a"), []
    table = world["a"].table
    for number in range(100):
        world.put("a", f"page:{number}", "v")
    monkeypatch.setattr(type(table), "scans_above", scans_above)
    monkeypatch.setattr(type(table.prefixes), "prepare", lambda _, begin: prepared.append(begin))
    world["a"].operations.clear_namespace("page", world.reading("a"))
    assert bool(prepared) is is_indexed
    world["a"].operations.clear_namespace("cart", world.reading("a"))
    assert "cart:" in prepared


def test_a_writer_begins_a_round_before_its_memory_is_full_even_if_no_timer_runs():
    world = World("ab", maxsize=10, max_bytes=400_000)
    world.calm()
    budget = world["a"].table.budget
    while budget.sizes[GHOST] < 210_000:
        world.put("a", f"page:{budget.sizes[GHOST]}:{budget.live}", "v")
    assert not budget.crowded()
    assert world.held("a", (b"crdtcache round",)) is not None


def test_the_digest_lets_go_of_forgotten_keys_when_it_is_tidied(monkeypatch):
    monkeypatch.setattr(merkle_digest, "_FRONT", 0)  # as if each stood far back in its group
    world = World("ab")
    world.calm()
    table = world["a"].table
    world.put("a", "k", "v")
    world["a"].operations.evict("k", world.reading("a"))
    table.drop(["k"])
    assert any(table.digest._groups)
    table.digest.tidy(range(merkle_digest.GROUPS))
    assert not any(table.digest._groups)


def test_the_first_load_of_a_process_beats_a_delete_that_it_had_to_forget():
    world = World("ab")
    world.calm()
    world.delete("b", "k")
    world.carry()
    lwwmap, reading = world["a"].map, world.reading("a")
    assert forgetting.forget_early(lwwmap, "k", world.held("a", "k"), reading)
    assert lwwmap.put_loaded("k", "loaded", 0, lwwmap.loads.began("k", reading), reading)
    world.calm()
    assert world.get("a", "k") == world.get("b", "k") == "loaded"


def test_a_delete_holds_although_a_lone_replica_drops_its_tombstone_and_the_context_of_its_disk():
    world = World("ab")
    disk = Disk(world["a"])
    world.put("b", "session", "in")
    for number in range(24):
        world.put("b", number, "x" * 2_000 if number % 2 else "x", 1_000)
    world.calm()
    disk.save()
    world.cut("a", "b")
    world.run(100)
    replica = world.add("a", seeded=True, max_bytes=60_000)
    replica.persistence.restore(disk.entries.items(), world.reading("a"))
    assert replica.persistence.account(disk.accounted, whole=True)
    world.delete("a", "session")
    assert forgetting.forget_early(replica.map, "session", world.held("a", "session"), world.reading("a"))
    world.run(1_500)
    for number in range(40):
        world.put("a", f"new{number}", "x" * 500)
    assert replica.map.context.uncovered
    world.calm()
    assert world.get("a", "session") is world.get("b", "session") is None


@pytest.mark.parametrize(("deletes", "dropped"), [(0, range(1, 40)), (1_000, [0])])
def test_counters_go_in_bounded_steps_and_only_if_they_take_half_of_the_memory(deletes, dropped):
    world = linked()
    lwwmap, reading = world["a"].map, world.reading("a")
    for number in range(10 if deletes else 300):
        world["a"].operations.add(f"c{number}", 1, 0, reading)
    for number in range(deletes):
        world.delete("a", number)
    lwwmap.table.budget.max_bytes = 40_000
    forgetting.drop_counters(lwwmap, reading, 1)
    assert lwwmap.journal.dropped_counters in dropped


def test_a_load_beats_a_write_that_a_round_has_forgotten():
    world = linked()
    version = world.put("b", "k", "old")
    world.carry()
    lwwmap, reading = world["a"].map, world.reading("a")
    lwwmap.evict("k", reading)
    forgetting.forget_unnamed(lwwmap, ["k"], (0, version.stamp), None, 0, reading)
    assert world.held("a", "k") is None
    assert lwwmap.loads.began("k", reading) > version.stamp


def test_a_refused_late_write_is_noted_for_the_conditions():
    world = linked()
    world.put("b", "k", "old")
    world.now_ms += 1
    world.delete("a", "k")
    forgetting.forget_early(world["a"].map, "k", world.held("a", "k"), world.reading("a"))
    world.carry(("b", "a"))
    assert (world.get("a", "k"), world["a"].map.journal.last_loss_ms) == (None, {"late writes": world.wall_ms("a")})


@pytest.mark.parametrize(("age_ms", "retains"), [(10, True), (FAST.min_dead_age_ms, False)])
def test_the_only_seed_retains_the_keys_of_its_disk_until_members_had_time_to_call(age_ms, retains):
    world = World("a")
    world.now_ms += age_ms
    assert world["a"]._components.rounds._low(world.reading("a")) == world["a"].map.horizon.born * retains


def test_a_load_loses_to_a_write_that_was_answered_gone_meanwhile():
    world = World("a")
    lwwmap, reading = world["a"].map, world.reading("a")
    as_of = lwwmap.loads.began("k", reading)
    assert lwwmap.gone("k", world.put("a", "k", "newer"), reading)
    assert not lwwmap.put_loaded("k", "older", 0, as_of, reading)
    assert lwwmap.put_loaded("k", "fresh", 0, lwwmap.loads.began("k", reading), reading)
