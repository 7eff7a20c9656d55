"""Every invariant can fail: a forged state makes it, and the report says where."""

import re
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from crdtcache.core.clock import COUNTER_BITS, STEP, Clock
from crdtcache.core.entry import AS_OF, DEAD, GHOST, STAMP, STATE, VALUE, dead_entry, live_entry
from crdtcache.core.events import Change
from crdtcache.core.gc.origins import prune
from crdtcache.core.map import counter_writes
from crdtcache.core.order import LOAD
from crdtcache.testing.engine.timeline import MS
from crdtcache_sim.bugs import planted
from crdtcache_sim.checks.base import Check, Violation
from crdtcache_sim.checks.clients import Clients
from crdtcache_sim.checks.confirmed import LoggedOut, OneHolder
from crdtcache_sim.checks.counters import Counted, KeptExpiry
from crdtcache_sim.checks.ending import ENDING, Arrived, Bounded, Converges, Digests, NothingLost, Quiet
from crdtcache_sim.checks.followers import FOLLOWERS
from crdtcache_sim.checks.history import Call
from crdtcache_sim.checks.losses import CONFIRMED, LOCK
from crdtcache_sim.checks.oracle import Oracle, Write
from crdtcache_sim.checks.pruning import Prunes
from crdtcache_sim.checks.regions import REGIONS
from crdtcache_sim.checks.safety import (
    SAFETY,
    Acknowledged,
    Corrected,
    Covered,
    Expiry,
    FreshLoads,
    Monotonic,
    NoResurrection,
    NoThinAir,
    Stamps,
)
from crdtcache_sim.checks.slow_links import CatchesUp, CrossesOnce, NotStale
from crdtcache_sim.checks.touches import Touched
from crdtcache_sim.checks.upkeep import FewPulls, FrameAge, Readable, Stalled, StaysForgotten
from crdtcache_sim.checks.useful import Flat, KeptInUse, NoOlderWrite, Outgrown, Refetched
from crdtcache_sim.checks.verdicts import Verdicts, bound_ms
from crdtcache_sim.engine.plan import Fault, Op
from crdtcache_sim.engine.runs import run
from crdtcache_sim.engine.world import PlannedWorld
from crdtcache_sim.scenarios import find
from crdtcache_sim.scenarios.making import make


@pytest.fixture
def world() -> PlannedWorld:
    """Two nodes that share `k` and have both deleted `gone`."""
    ops = (
        Op(2_000_000, 0, "put", "k", "v"),
        Op(2_000_000, 0, "put", "gone", "old"),
        Op(2_500_000, 1, "delete", "gone"),
        Op(2_600_000, 0, "put", "brief", "v", 3_000),
    )
    world = PlannedWorld(make("test", 0, nodes=2, calm_ms=4_000, count=0, ops=ops))
    world.prepare()
    world.engine.run(3_000 * MS)
    for check in world.checks:
        check.sample()
    return world


def expect(name: str, call, *arguments) -> None:
    with pytest.raises(Violation) as caught:
        call(*arguments)
    assert caught.value.invariant == name
    assert name in str(caught.value)


def forge(world: PlannedWorld, node: int, key: str, entry) -> None:
    replica = world.nodes[node].replica
    stored = replica.table.entries.get(key)
    replica.map.replace(key, entry, stored, world.nodes[node].reading(), remote=True)


def check(world: PlannedWorld, kind: type[Check]) -> Check:
    return next(c for c in world.checks if type(c) is kind)


def test_a_value_in_use_that_is_lost(world):
    kept, node = check(world, KeptInUse), world.nodes[0]
    kept.used(node, "never found", found=False)
    kept.used(node, "k", found=True)
    expect("I20", lambda: kept.used(node, "k", found=False))


def test_a_replica_beyond_its_limit_that_names_no_member_to_follow(world):
    check(world, Outgrown).final()
    world.nodes[0].replica.table.budget.max_bytes = 100
    expect("F8", check(world, Outgrown).final)


def test_an_older_write_in_the_place_of_a_forgotten_one():
    ops = (Op(2_000_000, 0, "put", "k", "old"), Op(3_100_000, 0, "put", "k", "new"))
    world = PlannedWorld(make("test", 0, nodes=2, calm_ms=4_000, count=0, ops=ops))
    world.prepare()
    world.engine.run(3_000 * MS)
    stored = world.nodes[1].replica.map
    old = stored.table.entries["k"]
    world.engine.run(3_500 * MS)
    stored.horizon.note([0], [stored.table.entries["k"]])
    check(world, NoOlderWrite).sample()
    forge(world, 1, "k", old)
    expect("I22", check(world, NoOlderWrite).sample)


def test_only_a_load_that_outlasts_a_forgotten_write_by_load_ms_may_take_its_place(world):
    stored = world.nodes[1].replica.map
    forgotten = stored.table.entries["k"]
    stored.horizon.note([0], [forgotten])
    before = forgotten[AS_OF] - forgotten[AS_OF] % STEP - STEP
    limit = forgotten[AS_OF] + (stored.tuning.load_ms() << COUNTER_BITS)

    def hold(stamp, as_of):
        entry = list(forgotten)
        entry[STAMP] = stamp
        entry[AS_OF] = as_of
        forge(world, 1, "k", tuple(entry))

    hold(limit + STEP, before + LOAD)
    check(world, NoOlderWrite).sample()
    hold(limit, before + LOAD)
    expect("I22", check(world, NoOlderWrite).sample)
    hold(limit + STEP, before)  # no load
    expect("I22", check(world, NoOlderWrite).sample)


def test_a_time_that_is_further_off_than_any_clock(world):
    world.nodes[1].replica.correction.state = world.nodes[1].replica.correction.state[0], 5_000
    world.nodes[1].reading()
    expect("I7", check(world, Corrected).sample)


def test_a_container_that_grows(world):
    check(world, Flat).final()
    world.nodes[0].replica.map.expired_entries.overdue.update(dict.fromkeys(range(100), 0))
    expect("I21", check(world, Flat).final)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("bug", "kind", "seed"),
    [
        ("second-member-gets-a-copy", CrossesOnce, 1),
        ("backlog-starts-over-once", CrossesOnce, 3),
        ("versions-wait-for-values", NotStale, 1),
        ("window-never-grows", CatchesUp, 0),
    ],
)
def test_a_slow_link_that_repeats_writes_serves_old_values_or_stays_behind(bug, kind, seed):
    plan = find("slow-link").draw(seed, None)
    assert run(plan, [kind]).violation is None
    with planted(bug):
        assert run(plan, [kind]).violation.invariant == kind.name


def test_frames_that_are_too_old(world):
    limit = world.tuning.max_frame_age_ms
    check(world, FrameAge).took(world.nodes[0], limit * MS)
    expect("age", check(world, FrameAge).took, world.nodes[0], 2 * limit * MS)


def test_a_link_given_up_with_its_frames_unread(world):
    limit = (world.tuning.keepalive_ms + 250) * MS
    check(world, Stalled).gave_up(world.nodes[0], limit)
    expect("I12", check(world, Stalled).gave_up, world.nodes[0], limit + MS)


def test_only_frames_count_as_unread(world):
    node, connection = world.nodes[0], next(iter(world.nodes[0]._links.values()))
    node.pause()
    node.post(node.limit, 100)
    world.engine.now += 300 * MS
    assert node._unread() == 0
    node.post(node.arrived, connection, b"", 0)
    world.engine.now += 200 * MS
    assert node._unread() == node._unread(connection) == 200 * MS


@pytest.mark.parametrize("duplicate_ns", [None, -1, 0])
def test_the_dead_that_come_back(world, duplicate_ns):
    """Only the same delete under a lower stamp (T5) may call for it: one that was made at the same instant."""
    dead, delete = world.nodes[0].replica.table.entries["gone"], world.oracle.winner("gone")
    world.engine.run(9_000 * MS)
    if duplicate_ns is not None:
        world.oracle.wrote(replace(delete, version=(dead[0] - 1, dead[1]), at=delete.at + duplicate_ns))
    forge(world, 0, "gone", dead)
    if duplicate_ns == 0:
        check(world, StaysForgotten).sample()
    else:
        expect("I14", check(world, StaysForgotten).sample)


@pytest.mark.parametrize("lacking", ["", "disk", "restart", "dropped context"])
def test_the_dead_may_come_back_only_after_the_context_of_a_disk_was_dropped(world, lacking):
    node = world.nodes[0]
    dead = node.replica.table.entries["gone"]
    world.engine.run(9_000 * MS)
    node.machine = replace(node.machine, disk="" if lacking == "disk" else "good", max_bytes=10**6)
    node.started_at = (2_000 if lacking == "restart" else 3_000) * MS
    node.replica.map.context.uncovered = lacking != "dropped context"
    forge(world, 0, "gone", dead)
    with pytest.raises(Violation, match="I14") if lacking else nullcontext():
        check(world, StaysForgotten).sample()


def test_each_expired_entry_may_be_answered_gone_once_when_all_agree(world):
    quiet, node = check(world, Quiet), world.nodes[0]
    entry = node.replica.table.entries["brief"]
    forge(world, 0, "brief", (*entry[:4], world.unix_ms - 5, *entry[5:]))
    quiet.converged()
    node.replica._state.counts["gone"] += 1
    quiet.final()
    node.replica._state.counts["gone"] += 1
    expect("I14", quiet.final)


def test_a_slow_process_gets_no_more_time_to_read_a_refutation(world):
    stalled, node, limit = check(world, Stalled), world.nodes[0], (world.tuning.keepalive_ms + 250) * MS
    node.service_ns = 10 * MS
    stalled.judged(node, 1, "silent", limit)
    expect("I12", stalled.judged, node, 1, "silent", limit + MS)


def test_an_entry_that_expires_when_all_agree_exempts_one_repair(world):
    quiet, counts = check(world, Quiet), world.nodes[0].replica._state.counts
    quiet.converged()
    forge(world, 0, "brief", (*world.nodes[0].replica.table.entries["brief"][:STATE], DEAD, None))
    counts["sessions"] += 1
    quiet.final()
    counts["sessions"] += 1
    expect("I14", quiet.final)


def test_resurrection(world):
    seen = world.oracle.removals["gone"][0].seen
    forge(world, 0, "gone", live_entry(*seen, 0, "old"))
    expect("I3", check(world, NoResurrection).sample)


def test_what_nobody_wrote(world):
    stored = world.nodes[0].replica.table.entries["k"]
    forge(world, 0, "k", (*stored[:VALUE], "w"))
    expect("I4", check(world, NoThinAir).sample)
    forge(world, 0, "k", live_entry(1, 2, 0, "v"))
    expect("I4", check(world, NoThinAir).sample)


def test_a_load_that_hides_what_changed_meanwhile(world):
    watch, node = check(world, FreshLoads), world.nodes[0]
    loaded = live_entry(world.nodes[0].replica.map.clock.last + 1, 9, 0, "old", as_of=1)
    began = Write(loaded[:2], "load", "k", "old", 0, 1, at=world.now, seen=None, as_of=1, began=1 * MS)
    world.oracle.wrote(began)
    watch.wrote(node, began)
    watch.sample()  # the newer one is visible
    forge(world, 0, "k", loaded)
    expect("I17", check(world, FreshLoads).sample)


@pytest.mark.parametrize("lacking", ["", "forgotten", "long absence"])
def test_an_older_load_may_replace_only_a_write_that_was_forgotten_in_a_long_absence(world, lacking):
    watch, node = check(world, FreshLoads), world.nodes[0]
    loaded = live_entry(node.replica.map.clock.last + 1, 9, 0, "old", as_of=1)
    began = Write(loaded[:2], "load", "k", "old", 0, 1, at=500 * MS, seen=None, as_of=1, began=1 * MS)
    world.oracle.wrote(began)
    watch.wrote(node, began)
    node.operate("put", "k", "latest", 0)
    if lacking != "forgotten":
        node.replica.map.horizon.note([0], [node.replica.table.entries["k"]])
    world.long_absences = [] if lacking == "long absence" else [(0, 3_000)]
    forge(world, 0, "k", loaded)
    with pytest.raises(Violation, match="I17") if lacking else nullcontext():
        watch.sample()


def test_accounted(world):
    forge(world, 1, "k", None)
    expect("I6", check(world, Covered).sample)


def test_an_old_write_that_was_reported_as_dead_is_not_kept(world):
    """The delete was stamped by a fast clock, and looked younger than it was."""
    put = world.oracle.winner("k")
    delete = replace(put, version=(put.version[0] + (60_000 << 16), 1), kind="delete", seen=put.version)
    world.oracle.wrote(delete)
    stored = world.nodes[1].replica.table.entries["k"]
    forge(world, 1, "k", None)
    expect("I6", check(world, Covered).sample)
    forge(world, 1, "k", stored)
    world.engine.run(world.now + world.tuning.min_dead_age_ms * MS)
    forge(world, 1, "k", None)
    check(world, Covered).sample()


def test_an_uncovered_origin_exempts_only_what_its_own_delete_has_removed(world):
    put, context = world.oracle.winner("k"), world.nodes[1].replica.map.context
    world.oracle.wrote(replace(put, version=(put.version[0] + 1, 77), kind="delete"))
    forge(world, 1, "k", None)
    context.know(77), context.know(78)
    context.advance(77, 1), context.uncover(78)
    world.nodes[1].replica._state.counts.update(gone=0, sessions=0)
    expect("I6", check(world, Covered).sample)
    context.uncover(77)
    check(world, Covered).sample()


def test_what_a_peer_is_believed_to_have(world):
    one, other = (node.replica for node in world.nodes)
    one.acks.known_of(other.origin)[one.origin] = 1 + other.map.context.frontier[one.origin]
    expect("I5", check(world, Acknowledged).sample)


def test_stamps_that_repeat(world):
    write = world.oracle.winner("k")
    expect("I7", check(world, Stamps).wrote, world.nodes[0], write)


def test_a_frontier_beyond_the_drift(world):
    world.nodes[0].replica.map.context.frontier[5] = (world.unix_ms + 5_000) << 16
    expect("I7", check(world, Stamps).sample)


def test_dead_before_its_time(world):
    stored = world.nodes[0].replica.table.entries["brief"]
    forge(world, 0, "brief", (*stored[:STATE], DEAD, None))
    expect("I10", check(world, Expiry).sample)


@pytest.mark.parametrize("lacking", ["", "wrong clock", "beyond the expiry", "cut", "only copy"])
def test_only_a_writer_that_is_cut_off_may_end_its_entry_by_a_wrong_clock(world, lacking):
    node = world.nodes[0]
    forge(world, 0, "brief", (*node.replica.table.entries["brief"][:STATE], DEAD, None))
    if lacking != "only copy":
        forge(world, 1, "brief", None)
    node.clock_errors.spans = [] if lacking == "wrong clock" else [(2_900, 3_000)]
    node.most_ms += 1_000 if lacking == "beyond the expiry" else 5_000
    world.plan = world.plan.but(faults=(Fault("cut", 2_700 if lacking == "cut" else 2_500, 3_500, pairs=((0, 1),)),))
    with pytest.raises(Violation, match="I10") if lacking else nullcontext():
        check(world, Expiry).sample()


@pytest.mark.parametrize(
    ("kind", "at_ms", "is_exempt"), [("leave", 2_800, 1), ("leave", 3_050, 0), ("crash", 2_800, 0)]
)
def test_only_the_last_replica_may_end_the_entry_of_another_by_a_wrong_clock(world, kind, at_ms, is_exempt):
    node = world.nodes[1]
    forge(world, 1, "brief", (*node.replica.table.entries["brief"][:STATE], DEAD, None))
    forge(world, 0, "brief", None)
    node.clock_errors.spans, node.most_ms = [(2_900, 3_000)], node.most_ms + 5_000
    world.plan = world.plan.but(faults=(Fault(kind, at_ms, 3_500, nodes=(0,)),))
    with nullcontext() if is_exempt else pytest.raises(Violation, match="I10"):
        check(world, Expiry).sample()


def test_dead_without_a_reason(world):
    stored = world.nodes[1].replica.table.entries["k"]
    forge(world, 1, "k", (*stored[:STATE], DEAD, None))
    expect("I10", check(world, Expiry).sample)


@pytest.mark.parametrize("lacking", ["", "crossing", "forgetting"])
def test_a_load_may_be_dead_without_a_mark_only_if_its_writer_has_ended_and_forgotten_it(world, lacking):
    stored = world.nodes[1].replica.table.entries["k"]
    load = world.oracle.by_version[stored[:2]]
    load.kind, load.as_of = "load", stored[0] - 1
    if lacking != "crossing":
        world.oracle.writes["k"].insert(0, replace(load, kind="delete", as_of=0, version=(stored[0] - (10 << 16), 5)))
    if lacking != "forgetting":
        forge(world, 0, "k", None)
    forge(world, 1, "k", (*stored[:STATE], DEAD, None))
    with pytest.raises(Violation, match="I10") if lacking else nullcontext():
        check(world, Expiry).sample()


@pytest.mark.parametrize("lacking", ["", "claim", "crossing", "forgetting"])
def test_a_claim_may_be_dead_without_a_mark_if_any_replica_has_invalidated_and_forgotten_it(lacking):
    world = PlannedWorld(make("test", 0, nodes=3, calm_ms=20_000, count=0, ops=(Op(2_000_000, 0, "put", "k", "v"),)))
    world.prepare()
    world.engine.run(3_000 * MS)
    stored = world.nodes[1].replica.table.entries["k"]
    write = world.oracle.by_version[stored[:2]]
    write.kind = "load" if lacking == "claim" else "claim"
    write.as_of = stored[0] - 1
    if lacking != "crossing":
        world.oracle.writes["k"].insert(0, replace(write, kind="delete", as_of=0, version=(stored[0] - (10 << 16), 5)))
    if lacking != "forgetting":
        forge(world, 2, "k", None)
    forge(world, 1, "k", (*stored[:STATE], DEAD, None))
    with pytest.raises(Violation, match="I10") if lacking else nullcontext():
        check(world, Expiry).sample()


def test_dead_by_an_expiry_that_everybody_knows_to_be_replaced():
    ops = (Op(2_000_000, 0, "put", "k", "v", 2_000), Op(2_500_000, 1, "touch", "k", "", 60_000))
    for seconds, what in ((5, None), (11, "I10")):
        world = PlannedWorld(make("test", 0, nodes=2, calm_ms=20_000, count=0, ops=ops))
        world.prepare()
        world.engine.run(seconds * 1_000 * MS)
        stored = world.nodes[0].replica.table.entries["k"]
        forge(world, 0, "k", (*stored[:STATE], DEAD, None))
        if what is None:  # a frame that does not know of the touch may still have been on its way
            check(world, Expiry).sample()
        else:
            expect(what, check(world, Expiry).sample)


def test_served_after_its_time(world):
    node = world.nodes[0]
    entry = live_entry(1, 2, node.reading().wall_ms - 1, "v")
    expect("I10", check(world, Expiry).read, node, "k", entry, node.reading())


def test_reads_that_go_back(world):
    node, watch = world.nodes[0], check(world, Monotonic)
    watch.changed(node, Change("set", "k", live_entry(9, 1, 0, "new"), None, remote=True))
    old = live_entry(8, 1, 0, "old")
    expect("I13", watch.read, node, "k", old, node.reading())
    expired = replace(world.oracle.winner("k"), version=(10, 2), expiries=[(10, 2, world.unix_ms - 1)])
    world.oracle.wrote(expired)
    watch.read(node, "k", old, node.reading())  # what was visible before had been beaten by what has expired since


def test_digests_that_lie(world):
    digest = world.nodes[0].replica.map.table.digest
    digest.sums[7] += 1
    expect("I2", check(world, Digests).final)


def test_lost_values_and_values_from_nowhere(world):
    world.engine.run(7_000 * MS)
    for node in (0, 1):
        forge(world, node, "k", None)
    expect("I4", check(world, NothingLost).final)
    for node in (0, 1):
        forge(world, node, "k", live_entry(world.nodes[0].replica.map.clock.last, 5, 0, "x"))
    expect("I4", check(world, NothingLost).final)


def test_an_own_delete_that_is_forgotten_is_no_loss(world):
    world.engine.run(9_000 * MS)
    assert "gone" not in world.nodes[0].replica.table.entries
    check(world, NothingLost).final()


def test_an_older_value_does_not_come_back_after_a_newer_one_that_expired_unheard(world):
    world.engine.run(7_000 * MS)
    oracle, put = world.oracle, world.oracle.winner("k")
    stamp, origin = put.version
    for node in (0, 1):
        forge(world, node, "k", live_entry(*put.version, 0, put.value))
    newer = replace(put, version=(stamp + 1, origin))
    expired = replace(put, version=(stamp + 2, 77), process=put.process + 1, expiries=[(stamp + 2, 77, 1)])
    oracle.wrote(newer), oracle.wrote(expired)
    expect("I4", check(world, NothingLost).final)


@pytest.mark.parametrize("held", [False, True])
def test_a_write_that_a_fast_clock_had_beaten_is_lost_only_where_a_node_still_stored_it(world, held):
    world.engine.run(7_000 * MS)
    oracle, put = world.oracle, world.oracle.winner("k")
    stamp, origin = put.version
    fast, beaten, again = ((stamp + after, origin) for after in (5_000 << 16, 10, 5))
    oracle.wrote(replace(put, version=fast))
    oracle.wrote(replace(put, version=beaten))
    entry = live_entry(*again, 0, "v")
    oracle.stamp_again(fast, entry, (put.node, put.process), {beaten} if held else ())
    for node in (0, 1):
        forge(world, node, "k", entry)
    if held:
        expect("I4", check(world, NothingLost).final)
    else:
        check(world, NothingLost).final()


def test_bounds(world):
    world.nodes[0].replica.map.context.frontier.update(dict.fromkeys(range(5), 1))
    expect("I8", check(world, Bounded).sample)


def test_a_frontier_of_somebody_connected_that_is_pruned(world):
    prunes = check(world, Prunes)
    prunes._never = False
    prunes.sample()
    here, there = (node.replica for node in world.nodes[:2])
    prune(here.map, [], here.map.clock.last, [])
    prunes.sample()
    assert not world.oracle.waived, "all is known here"
    unheard = (here.map.clock.last + 1, 77)
    world.oracle.wrote(replace(world.oracle.winner("k"), version=unheard))
    prune(here.map, [], unheard[0], [])
    prunes.final()
    assert world.oracle.waived == {unheard}, "also what was pruned since the last sample"
    prune(here.map, [there.origin], 1, [])
    expect("I8", prunes.sample)


@pytest.mark.parametrize(("above", "is_waived"), [(0, True), (1, False)])
def test_a_frontier_that_is_pruned_and_given_back_between_two_samples_begins_at_the_prune_point(
    world, above, is_waived
):
    prunes, lwwmap = check(world, Prunes), world.nodes[0].replica.map
    prunes._never, prune_point = False, lwwmap.clock.last
    lwwmap.context.frontier[77] = 1
    prunes.sample()
    world.oracle.wrote(replace(world.oracle.winner("k"), version=(prune_point, 77)))
    prune(lwwmap, [], prune_point, [])
    lwwmap.context.frontier[77] = prune_point + above
    prunes.sample()
    assert bool(world.oracle.waived) == is_waived


def test_a_write_below_the_prune_point_of_another_node_may_be_lost(world):
    """A clock 30 s behind, where frontiers are pruned after 8 s."""
    put, other = world.oracle.winner("k"), world.nodes[1].replica.map.context
    other.prune_point = 100
    for stamp, waived in ((101, set()), (100, {(100, 77)})):
        check(world, Prunes).wrote(world.nodes[0], replace(put, version=(stamp, 77)))
        assert world.oracle.waived == waived


def test_the_dead_that_stay(world):
    for queue in ("ttl_expired", "deleted"):
        stored = world.nodes[0].replica.map
        getattr(stored.tombstones, queue).update(dict.fromkeys(stored.table.entries, -(10**12)))
        with_a_share = queue == "deleted"
        if with_a_share:
            stored.tombstones.ttl_expired.clear()
            check(world, Bounded).sample()
            check(world, Bounded)._tuning = replace(world.tuning, dead_share=0.001)
        check(world, Bounded).sample()  # there may have been no room for their dots until now
        expect("I8", check(world, Bounded).sample)


def test_noise_when_all_agree(world):
    quiet = check(world, Quiet)
    quiet.converged()
    world.nodes[0].replica._state.counts["entries_sent"] += 1
    expect("I14", quiet.final)


def test_the_dead_that_are_collected_meanwhile_may_cross_once(world):
    quiet = check(world, Quiet)
    quiet.converged()
    quiet._dead[0].add((1, 2))
    world.nodes[0].replica._state.counts["entries_sent"] += 1
    quiet.final()
    world.nodes[0].replica._state.counts["entries_sent"] += 1
    expect("I14", quiet.final)


def test_a_gap_that_is_wanted_while_frontiers_are_pruned(world):
    quiet, (writer, other) = check(world, Quiet), (node.replica for node in world.nodes)
    quiet.converged()
    other.map.context.prune_point = 1
    other._state.gaps.want(writer.origin, 1 << 62, 0)
    expect("I14", quiet.final)


def test_a_gap_that_is_wanted_although_nothing_has_expired_meanwhile(world):
    quiet = check(world, Quiet)
    quiet.converged()
    world.nodes[0].replica._state.gaps.want(77, 1, 0)
    expect("I14", quiet.final)
    forge(world, 0, "k", dead_entry(1, 2))
    quiet.final()


def test_a_frame_that_a_peer_cannot_read(world):
    readable = check(world, Readable)
    readable.sample()
    world.nodes[0].replica._state.counts["frames_bad"] += 1
    expect("I15", readable.sample)


def test_a_counter_that_misses_an_increment(world):
    counted, version = check(world, Counted), world.nodes[0].replica.table.entries["k"][:2]
    counted.final()
    counted.wrote(world.nodes[0], Write(version, "incr", "(b'count', 'hits', 7)", "1", 0, 1, at=world.now, seen=None))
    expect("I18", counted.final)


def test_a_register_that_loses_the_expiry_of_a_touch(world):
    kept, node = check(world, KeptExpiry), world.nodes[0]
    stored, reading = node.replica.map, node.reading()
    counter_writes.add(stored, "hits", 1, 0, reading)
    register = stored.counters.counting["hits"]
    untouched = stored.table.entries[register]
    kept.sample()
    stored.touch("hits", reading.wall_ms + 60_000, reading)
    kept.sample()
    stored.replace(register, untouched, stored.table.entries[register], reading, remote=True)
    expect("I18", kept.sample)


def test_an_increment_may_miss_if_its_process_was_forgotten_before_any_node_had_heard_of_it(world):
    counted, version = check(world, Counted), world.nodes[0].replica.table.entries["k"][:2]
    counted.wrote(world.nodes[0], Write(version, "incr", "(b'count', 'hits', 7)", "1", 0, 1, at=world.now, seen=None))
    world.oracle.waived.add(version)
    counted.final()


def test_a_large_value_that_is_on_its_way_for_ever(world):
    replica = world.nodes[0].replica
    stored = replica.table.entries["k"]
    forge(world, 0, "k", (*stored[:STATE], GHOST, (100_000, 1)))
    check(world, Arrived).final()
    replica.map.large.awaited["k"] = stored[:2]
    expect("L3", check(world, Arrived).final)


def test_a_value_that_came_without_its_write_and_is_never_fetched(world):
    stored = world.nodes[0].replica.table.entries["k"]
    forge(world, 0, "k", (*stored[:STATE], GHOST, None))
    refetched = check(world, Refetched)
    world.nodes[0].machine = replace(world.nodes[0].machine, listening=True)
    expect("E9", refetched.final)
    refetched.changed(world.nodes[0], Change("evicted", "k", stored, stored, remote=False))
    refetched.final()


def test_a_value_is_missed_until_it_expires(world):
    node, refetched = world.nodes[0], check(world, Refetched)
    entry = node.replica.table.entries["brief"]
    node.machine = replace(node.machine, listening=True)
    forge(world, 0, "brief", (*entry[:4], world.unix_ms + 5, entry[5], GHOST, None))
    expect("E9", refetched.final)
    forge(world, 0, "brief", (*entry[:4], world.unix_ms - 5, entry[5], GHOST, None))
    refetched.final()


def test_an_entry_that_was_touched_in_time_and_is_gone(world):
    replica = world.nodes[0].replica
    world.nodes[0].operate("touch", "k", "", 60_000)
    check(world, Touched).final()
    forge(world, 1, "k", dead_entry(*replica.table.entries["k"][:2]))
    expect("D3", check(world, Touched).final)
    world.nodes[1].replica.map.context.clear_version = replica.map.clock.last, 77  # which no process has made
    expect("D3", check(world, Touched).final)


def test_not_converged(world):
    forge(world, 1, "k", dead_entry(1, 2))
    assert world.unsettled() == "maps differ"
    assert "shows nothing" in str(Converges(world).failure())


def test_a_value_that_only_a_client_can_tell_is_stale(world):
    check(world, Clients).final()
    world.nodes[1].record(1, "get", "gone", "", 0, live_entry(1, 2, 0, "old"))
    expect("J3", check(world, Clients).final)


def test_a_second_holder_of_a_lock(world):
    won, returned = Call((0, 1), "add", LOCK, 2_900, 3_000, value=True, ttl_ms=1_000), check(world, OneHolder).returned
    returned(won)
    returned(won._replace(process=(1, 1), value=False))
    expect("J11", returned, won._replace(process=(1, 1)))


def test_a_session_that_outlives_its_confirmed_delete(world):
    wait = Call((0, 1), "sync", CONFIRMED, 2_900, 3_000, "region", 1_000)
    check(world, LoggedOut).returned(wait)
    world.nodes[1].replica.operations.put(CONFIRMED, "user", 0, world.nodes[1].reading())
    expect("J12", check(world, LoggedOut).returned, wait)


def test_a_joiner_that_pulls_each_former_process(world):
    world.plan = world.plan.but(scenario="aged-cluster", thresholds={"fills": 3})
    counts = world.nodes[0].replica._state.counts
    counts["pulls"] = 7
    check(world, FewPulls).sample()
    counts["pulls"] = 8
    expect("C8", check(world, FewPulls).sample)


def test_every_check_is_made_to_fail_here():
    text = Path(__file__).read_text()
    kinds = [kind for kind in (*SAFETY, *ENDING) if kind not in (*FOLLOWERS, *REGIONS)]  # they have files of their own
    assert [kind.__name__ for kind in kinds if not re.search(rf", {kind.__name__}(, \d+)?\)", text)] == []


def test_an_exception_of_the_core_is_a_violation(monkeypatch):
    def broken(self, wall_ms, above=0):
        raise ZeroDivisionError("planted")

    monkeypatch.setattr(Clock, "issue", broken)
    result = run(find("calm-sea").draw(0, 2))
    assert result.violation.invariant == "raised"
    assert "ZeroDivisionError: planted" in str(result.violation)


class TestOracle:
    def write(self, version, **more) -> Write:
        given = {"kind": "put", "key": "k", "value": "", "node": 0, "process": 1, "at": 0, "seen": None, **more}
        return Write(version, **given)

    def test_the_greatest_version_wins_whatever_the_order(self):
        oracle = Oracle()
        for stamp in (5, 9, 7):
            oracle.wrote(self.write((stamp, 1)))
        assert oracle.winner("k").version == (9, 1)
        assert oracle.winner("other") is None

    def test_what_a_delete_had_seen(self):
        delete = self.write((9, 1), kind="delete", seen=(7, 3), frontier={2: 5})
        assert delete.had_seen((7, 3))
        assert delete.had_seen((5, 2))
        assert not delete.had_seen((6, 2))
        assert not delete.had_seen((10, 3))

    def test_a_node_that_is_set_back_takes_back_what_nobody_has_believed(self):
        """Its clear was on its way still, and stood with all the others in the end."""
        for believed, winner in ((False, (5, 1)), (True, (7, 1))):
            oracle = Oracle()
            for stamp in (5, 7):
                oracle.wrote(self.write((stamp, 1)))
            oracle.cleared((8, 1), 0, 1)
            oracle.take_back(1, 6, (4, 3), lambda _, believed=believed: believed, {(5, 1), (7, 1)})
            assert oracle.clears == [((8, 1), 0, 1), ((4, 3), 0, 1)]
            assert oracle.taken_back == [(8, 1)]
            assert oracle.winner("k").version == winner
            assert oracle.waived == ({(7, 1)} if believed else set()), "who believed it may be gone"

    def test_a_clear_of_another_node_moves_as_well_and_what_it_had_cleared_stays_gone(self):
        """A node had believed the clear of a fast clock, and then corrected its own."""
        oracle = Oracle()
        for stamp in (3, 5, 6):
            oracle.wrote(self.write((stamp, 1)))
        oracle.cleared((9, 2), 1, 1)
        oracle.take_back(1, 7, (4, 3), lambda _: False, {(6, 1)})
        assert oracle.clears == [((9, 2), 1, 1), ((4, 3), 1, 1)]
        assert not oracle.taken_back, "its writer still holds it"
        assert oracle.waived == {(5, 1)}, "3 lies below the clear version, 6 is still held"

    def test_a_clear_that_was_not_believed_stays(self):
        oracle = Oracle()
        oracle.wrote(self.write((5, 1)))
        oracle.cleared((2, 1), 0, 1)
        oracle.cleared((9, 2), 1, 1)
        oracle.take_back(1, 7, (2, 1), lambda _: False, ())
        assert len(oracle.clears) == 2
        assert not oracle.waived

    def test_expiries(self):
        oracle = Oracle()
        write = self.write((5, 1))
        write.expiries.append((5, 1, 1_000))
        oracle.wrote(write)
        oracle.touched((5, 1), 8, 2, 3_000)
        assert write.expires_ms() == 3_000
        assert write.may_expire_by(1_000)
        assert not write.may_expire_by(999)


def test_i12_a_healthy_member_declared_down(world):
    verdicts = check(world, Verdicts)
    here, there = world.nodes
    expect("I12", verdicts.judged, here, there.replica.origin, "down", 0)
    verdicts.judged(here, 12345, "down", 0)
    member = here.replica.members.known[there.replica.origin]
    verdicts.final()
    member.claim = member.claim._replace(state=2)
    expect("I12", verdicts.final)


def test_i12_a_dead_member_declared_alive(world):
    verdicts = check(world, Verdicts)
    there = world.nodes[1]
    verdicts.sample()
    there.stop()
    verdicts.final()
    world.engine.now += (bound_ms(world) + 1) * MS
    expect("I12", verdicts.final)
