"""A process that continues from a disk: it exchanges only what has changed, and deleted values stay deleted."""

from dataclasses import replace

import pytest

from crdtcache.core.entry import DEAD, GHOST, STATE, VALUE, Entry, Key
from crdtcache.core.map.checkpoint import Accounted
from crdtcache.core.replica import Replica
from crdtcache_sim.checks.structure import check_map
from crdtcache_sim.engine.manual import FAST, World


class Disk:
    """The checkpoints of one replica."""

    def __init__(self, replica: Replica) -> None:
        self.entries: dict[Key, Entry] = {}
        self.accounted: Accounted | None = None
        self.replica = replica
        replica.persistence.track()

    def save(self) -> list[Key]:
        """Write a checkpoint. Returns the keys in it."""
        changed, self.accounted = self.replica.persistence.checkpoint()
        for key, entry in changed.items():
            if entry is None:
                self.entries.pop(key, None)
            else:
                self.entries[key] = entry
        return list(changed)


def restarted(world: World, name: str, disk: Disk, *, whole: bool = True) -> bool:
    """Replace the process `name` by a new one that continues from `disk`. Returns whether it adopted the context."""
    replica = world.add(name)
    replica.persistence.track()
    assert disk.accounted is not None
    clear_version, stamp = disk.accounted.clear_version, disk.accounted.stamp
    replica.persistence.restore(disk.entries.items(), world.reading(name), clear_version, stamp)
    return replica.persistence.account(disk.accounted, whole=whole)


def test_a_checkpoint_has_what_changed_since_the_last_one():
    world = World("a")
    world.put("a", "before", 1)
    disk = Disk(world["a"])
    world.put("a", "x", 1)
    assert disk.save() == ["before", "x"]
    assert not world["a"].persistence.unsaved((0, 0))
    world.put("a", "x", 2)
    world.delete("a", "before")
    assert disk.save() == ["x", "before"]
    assert disk.entries == world["a"].table.entries


def test_a_clear_of_an_empty_map_is_a_change():
    world = World("a")
    disk = Disk(world["a"])
    disk.save()
    world["a"].operations.clear(world.reading("a"))
    assert world["a"].persistence.unsaved((0, 0))


def test_a_new_process_holds_and_accounts_for_the_same():
    world = World("ab")
    world.link_all()
    world.put("b", "x", 1)
    version = world.delete("a", "y")
    world.run(100)
    disk = Disk(world["a"])
    disk.save()
    before = world["a"]
    assert restarted(world, "a", disk)
    assert world["a"].table.entries == before.table.entries
    assert world["a"].report.digest() == before.report.digest()
    assert world["a"].report.has_seen(version)
    assert world["a"].origin != before.origin
    world.check()


def test_it_exchanges_only_what_has_changed_meanwhile():
    world = World("ab")
    world.link_all()
    for i in range(200):
        world.put("b", i, i)
        world.run(10)
    disk = Disk(world["a"])
    disk.save()
    world.cut_off("a")
    for i in range(3):
        world.put("b", i, "new")
    before = world["b"].report.stats()["entries_sent"]
    assert restarted(world, "a", disk)
    world.calm()
    assert [world.get("a", i) for i in range(4)] == ["new", "new", "new", 3]
    assert world["b"].report.stats()["entries_sent"] - before == 3


def test_a_value_stays_deleted_if_all_but_the_returner_have_forgotten_the_delete():
    world = World("abc")
    world.link_all()
    world.put("a", "x", 1)
    world.run(200)
    disks = {name: Disk(world[name]) for name in "abc"}
    disks["c"].save()
    world.cut_off("c")
    del world.nodes["c"]
    world.delete("a", "x")
    world.run(4 * 3_600_000, 60_000)
    assert world.held("a", "x") is None
    assert world.held("b", "x") is None
    for name in "ab":
        disks[name].save()
    world.cut_off("a")
    for name in "abc":
        assert restarted(world, name, disks[name])
    assert world.get("c", "x") == 1
    world.calm()
    assert [world.get(name, "x") for name in "abc"] == [None] * 3


def test_without_its_entries_the_context_is_thrown_away():
    world = World("ab")
    world.link_all()
    world.put("a", "x", 1)
    world.run(200)
    disk = Disk(world["a"])
    disk.save()
    del disk.entries["x"]
    assert not restarted(world, "a", disk, whole=False)
    world.calm()
    assert (world.get("a", "x"), world.get("b", "x")) == (1, 1)


def test_a_replica_that_has_met_others_keeps_its_own_context():
    world = World("ab")
    disk = Disk(world["a"])
    disk.save()
    world.link_all()
    world.put("b", "x", 1)
    world.run(200)
    assert not world["a"].persistence.account(disk.accounted, whole=True)


def test_a_successor_that_knows_the_members_from_its_workers_needs_no_repair():
    world = World("ab")
    disk = Disk(world["a"])
    world.calm()
    for number in range(2 * FAST.log_records):
        world.put("b", number, 1)
    world.calm()
    disk.save()
    member = world["a"].members.known[world["b"].origin].record
    successor = world.add("a")
    successor.links.meet([member], world.reading("a"))
    world.delete("b", 0)
    successor.persistence.restore(disk.entries.items(), world.reading("a"))
    assert successor.persistence.account(disk.accounted, whole=True)
    world.calm()
    assert (world.get("a", 0), world.get("a", 1), successor.report.stats()["sessions"]) == (None, 1, 0)


def test_entries_of_a_clock_that_ran_ahead_are_still_there():
    world = World("a", offsets={"a": 50_000})
    world.put("a", "x", 1)
    disk = Disk(world["a"])
    disk.save()
    world.offset_ms["a"] = 0
    assert restarted(world, "a", disk)
    assert world.get("a", "x") == 1
    assert world.put("a", "x", 2) > disk.entries["x"][:2]


def test_a_replica_continues_with_its_clears_also_if_its_clock_was_set_back():
    world = World("a", offsets={"a": 90_000})
    disk = Disk(world["a"])
    clear_version = world["a"].operations.clear(world.reading("a"))
    world.put("a", "x", 1)
    disk.save()
    assert not world["a"].persistence.unsaved(clear_version)
    world.offset_ms["a"] = 0
    assert restarted(world, "a", disk)
    assert world.get("a", "x") == 1
    assert world["a"].map.context.clear_version == clear_version


def test_writes_before_the_disk_was_read_are_part_of_the_next_checkpoint():
    world = World("a")
    world.put("a", "x", "old")
    world.put("a", "y", "old")
    disk = Disk(world["a"])
    disk.save()
    world.step(10)
    replica = world.add("a")
    version = world.put("a", "x", "new")
    replica.persistence.track()
    replica.persistence.restore(disk.entries.items(), world.reading("a"))
    assert replica.persistence.account(disk.accounted, whole=True)
    changed, _ = replica.persistence.checkpoint()
    assert {key: entry[:2] for key, entry in changed.items() if entry is not None} == {"x": version}
    assert world.get("a", "y") == "old"


def test_an_entry_that_expired_meanwhile_is_not_visible():
    world = World("a")
    world.put("a", "x", 1, ttl_ms=100)
    disk = Disk(world["a"])
    disk.save()
    world.step(200)
    assert restarted(world, "a", disk)
    assert world.get("a", "x") is None
    world.run(2_000)
    entry = world.held("a", "x")
    assert entry is None or entry[STATE] == DEAD


def test_a_large_value_that_only_its_disk_has_is_fetched_when_the_writer_is_back():
    world = World("ab")
    world.link_all()
    world.run(100)
    disk = Disk(world["a"])
    large = bytes(50_000)
    world.put("a", "page", large)
    world.pump("a", "b")
    world.deliver("a", "b")  # the announcement, and no part
    disk.save()
    world["a"].links.leave()
    world.pump("a", "b")
    world.deliver("a", "b")
    world.cut_off("a")
    world.run(3_000)
    assert world["b"].table.visible("page") is None
    restarted(world, "a", disk)
    world.link("a", "b")
    world.run(200)
    entry = world["b"].table.visible("page")
    assert entry is not None
    assert entry[VALUE] == large


def test_entries_of_a_disk_are_stored_as_if_a_peer_had_offered_them():
    world = World("ab", maxsize=20)
    world.link_all()
    for number in range(30):  # the first ones are evicted
        world.put("a", f"key {number}", number)
    world.put("b", ("a", "tuple"), "text", ttl_ms=60_000)
    world.put("a", b"bytes", "x" * 2_000)
    world.put("a", "expires soon", 1, ttl_ms=300)
    world.touch("a", "key 29", 60_000)
    world.delete("a", "key 28")
    world["a"].operations.add("counter", 5, 0, world.reading("a"))
    world["a"].operations.clear_namespace("space", world.reading("a"))
    world.put("a", "space:key", 1)
    world.run(500)
    disk = Disk(world["a"])
    disk.save()
    one, two = world.add("one"), world.add("two")
    assert disk.accounted is not None
    one.persistence.restore(disk.entries.items(), world.reading("one"), (0, 0), disk.accounted.stamp)
    for key, entry in disk.entries.items():
        two.map.offer(key, entry, world.reading("two"), None)
    for replica in (one, two):
        check_map(replica.map)
    assert one.table.entries == two.table.entries
    assert one.report.digest() == two.report.digest() == world["a"].report.digest()
    assert sorted(map(repr, one.table.keys())) == sorted(map(repr, two.table.keys()))
    assert one.map.clock.last == two.map.clock.last


def test_a_disk_keeps_an_entry_that_is_newer_than_that_of_the_process_which_takes_it_over():
    world = World("ab")
    world.put("b", "x", "old")
    world.step(10)
    world.put("a", "x", "new")
    disk = Disk(world["a"])
    disk.save()
    disk.replica = world["b"]
    world["b"].persistence.track()
    world["b"].persistence.restore(disk.entries.items(), world.reading("b"))
    assert world["b"].persistence.account(disk.accounted, whole=True)
    disk.save()
    assert disk.entries["x"][VALUE] == world.get("b", "x") == "new"


def test_the_disk_is_asked_for_large_values_that_the_process_before_had_evicted():
    world, asked = World("a"), []
    version = world.put("a", "page", bytes(50_000))
    world["a"].operations.evict("page", world.reading("a"))
    disk = Disk(world["a"])
    disk.save()
    restarted(world, "a", disk)
    world["a"].persistence.keep_evicted(lambda *_: True, lambda key, _: asked.append(key))
    world.run(100)
    assert asked == ["page"]
    assert world["a"].report.has_seen(version), "no peer sends it"


def test_a_value_that_is_nowhere_does_not_delay_the_refetch_of_the_next():
    world, asked = World("a"), []
    for key in ("first", "second"):
        world.put("a", key, bytes(50_000))
        world["a"].operations.evict(key, world.reading("a"))
    disk = Disk(world["a"])
    disk.save()
    replica = world.add("a", maxsize=1)
    replica.persistence.restore(disk.entries.items(), world.reading("a"))
    replica.persistence.keep_evicted(lambda *_: True, lambda key, _: asked.append(key))
    world.run(200)
    assert len(asked) == 1
    replica.persistence.disk_answered(asked[0])
    world.run(200)
    assert sorted(asked) == ["first", "second"]


def test_expired_entries_from_a_disk_leave_room_and_others_keep_theirs() -> None:
    """The new process has a fast clock, and has met no peer. So it may not let these entries die."""
    world = World("ab")
    world.link_all()
    disk = Disk(world["a"])
    for i in range(40):
        world.put("b", f"k{i}", "x" * 50, ttl_ms=20_000)
    world.run(200)
    disk.save()
    world.cut("a", "b")
    replica = world.add("a", offset_ms=60_000, seeded=True, max_bytes=14_000)
    replica.persistence.restore(disk.entries.items(), world.reading("a"))
    assert replica.persistence.account(disk.accounted, whole=True)
    world.run(100)
    for i in range(30):
        world.put("a", f"new{i}", "x" * 50)
        world.run(20)
    assert sum(world.get("a", f"new{i}") is not None for i in range(30)) == 30
    world.check()
    world.link_all()
    world.run(3_000)
    assert all(world.get("b", f"k{i}") for i in range(40))


def test_no_delete_stays_covered_without_the_write_that_it_has_removed() -> None:
    world = World("ab")
    world.link_all()
    disk = Disk(world["a"])
    for i in range(40):
        put = world.put("b", f"k{i}", "x" * 50, ttl_ms=20_000)
    world.run(200)
    delete = world.delete("a", "k39")
    disk.save()
    replica = world.add("a", offset_ms=60_000, seeded=True, max_bytes=14_000)
    replica.persistence.restore(disk.entries.items(), world.reading("a"))
    assert replica.persistence.account(disk.accounted, whole=True)
    assert replica.map.context.covers(*delete)
    for i in range(30):
        world.put("a", f"new{i}", "x" * 50)
        world.run(20)
    assert not replica.map.context.covers(*put)
    assert not replica.map.context.covers(*delete)


def test_a_saved_frontier_without_any_write_is_not_covered_by_the_prune_point() -> None:
    replica = World("a")["a"]
    assert replica.persistence.account(Accounted(100, (0, 0), 50, [(0xC0, 0, 0)], []), whole=True)
    assert [replica.map.context.covers(40, origin) for origin in (0xC0, 0xD0)] == [False, True]


def test_what_has_to_make_room_while_the_disk_is_read_stays_with_others() -> None:
    """The saved context accounted for it afterwards. So this node answered GONE, and the others forgot it."""
    world = World("ab")
    world.link_all()
    disk = Disk(world["a"])
    for i in range(80):
        world.put("b", f"k{i}", "x" * 200, ttl_ms=20_000)
    world.run(200)
    disk.save()
    world.cut("a", "b")
    replica, saved = world.add("a", offset_ms=60_000, seeded=True, max_bytes=14_000), list(disk.entries.items())
    for i in range(0, 80, 8):
        replica.persistence.restore(saved[i : i + 8], world.reading("a"))
        world.step(30)
    assert len(replica.table.entries) < 80
    assert not replica.persistence.account(disk.accounted, whole=True)
    world.link_all()
    world.run(3_000)
    assert all(world.get("b", f"k{i}") for i in range(80))


def back_with_an_old_session(log_records: int = 2_000) -> World:
    """Node b has just started from a disk with two expired sessions. Node a had touched one of them in time."""
    world = World("ab", tuning=replace(FAST, log_records=log_records))
    world.link_all()
    world.put("a", "in use", 1, ttl_ms=500)
    world.put("a", "left", "x" * 1_000, ttl_ms=500)
    world.run(100)
    disk = Disk(world["b"])
    disk.save()
    world.cut_off("b")
    del world.nodes["b"]
    world.touch("a", "in use", 600_000)
    for number in range(20):
        world.put("a", number, number)
    world.run(1_000)
    restarted(world, "b", disk)
    return world


@pytest.mark.parametrize("log_records", [4, 2_000])
@pytest.mark.parametrize("first", ["a", "worker"])
def test_an_old_disk_ends_no_entry_that_was_touched_meanwhile(first, log_records):
    """The entry died when the first member was heard, and the dead entry won everywhere. Users were logged out."""
    world = back_with_an_old_session(log_records)
    world.add("worker")
    world.link("b", first)
    world.run(500)
    assert world.get("worker", "left") is world.get("b", "left") is None
    world.calm()
    assert [world.get(name, "in use") for name in ("a", "b", "worker")] == [1, 1, 1]
    assert [world.get(name, "left") for name in ("a", "b", "worker")] == [None, None, None]


def test_expired_entries_of_an_old_disk_die_if_no_member_knows_better():
    world = back_with_an_old_session()
    world.add("worker")
    world.link("b", "worker")
    world.run(FAST.min_dead_age_ms + 500)
    assert not world["b"].map.expired_entries.overdue
    assert not world["worker"].map.expired_entries.overdue


def test_expired_entries_of_an_old_disk_take_no_room_from_values():
    world = back_with_an_old_session()
    world.add("worker")
    world.link("b", "worker")
    world.run(100)
    world["b"].table.budget.max_bytes = world["b"].table.budget.bytes
    world.put("b", "x", 1)
    world.put("b", "y", 2)
    world.run(100)
    assert [world.get("b", key) for key in "xy"] == [1, 2]
    assert world.held("b", "left")[STATE] == GHOST


def test_expired_entries_of_an_old_disk_hold_up_no_later_ones():
    """Nothing died for two minutes, so keys with a short life filled the memory and pushed out the other values."""
    world = World("b", tuning=replace(FAST, log_records=2_000, min_dead_age_ms=60_000), seeded=True)
    for number in range(3 * FAST.step_entries):
        world.put("b", number, number, ttl_ms=100)
    disk = Disk(world["b"])
    disk.save()
    world.run(200)
    restarted(world, "b", disk)
    world.add("worker")
    world.link_all()
    world.run(200)
    world.put("b", "later", 1, ttl_ms=100)
    world.run(700)
    assert set(world["b"].map.expired_entries.overdue) == set(disk.entries)


def test_an_old_disk_ends_no_touched_entry_if_its_node_is_only_called_by_others():
    """A node without `peers=` let the entry die before the first call came."""
    world = back_with_an_old_session()
    assert not world["b"]._state.seeded
    world.run(100)
    world.calm()
    assert [world.get(name, "in use") for name in "ab"] == [1, 1]


def test_expired_entries_of_an_old_disk_die_if_no_node_calls():
    world = back_with_an_old_session()
    world.run(FAST.min_dead_age_ms + 100)
    assert not world["b"].map.expired_entries.overdue
