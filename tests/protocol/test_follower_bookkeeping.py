"""What a follower and its upstream note about each other: keys, calls, siblings and members."""

import pytest

from crdtcache.core.clock import COUNTER_BITS, NEVER
from crdtcache.core.entry import dead_entry, live_entry
from crdtcache.core.events import PeerDown, PeerUp
from crdtcache.core.wire.replica_calls import ReplicaCall
from crdtcache.followers.protocol import messages
from crdtcache.followers.protocol.calls import Calls
from crdtcache.followers.protocol.messages import Broken, Identity, checked_entry
from crdtcache_sim.engine.manual import FAST
from tests.protocol.following import WorldWithFollowers, cluster


@pytest.fixture
def world():
    return cluster("ab")


@pytest.fixture
def process(world):
    return world.follower("a")


def served(process):
    return process.world.upstream(process.at).followers[process.link]


def test_a_follower_that_becomes_a_replica_stamps_beyond_its_former_writes(world):
    last = world.wall_ms("a") + 100 << COUNTER_BITS
    world["a"].relay.accept_stamp(last)
    assert world.put("a", "k", 1)[0] > last


def test_it_hands_its_queue_to_its_own_replica(world, process):
    process.detach()
    process.put("k", 1)
    world.upstream("b").inherit(process.upstream_link, process.now)
    assert world.get("b", "k") == 1


def test_a_barrier_without_other_followers_is_passed_at_once(world, process):
    world.put("a", "k", 1)
    barriers, now = world.upstream("a").barriers, world.reading("a")
    assert not barriers.has_aged(barriers.begin(now), now)
    assert barriers.has_aged(barriers.begin(now, but=served(process)), now)


def test_a_follower_of_the_former_replica_is_awaited_for_its_lease(world):
    barriers, former = world.upstream("a").barriers, Identity(9, "f9", "default", "", 0)
    barriers.expect([former], world.reading("a"))
    barrier = barriers.begin(world.reading("a"))
    assert barriers.lagging(barrier, world.reading("a")) == [former]
    world.now_ms += FAST.silent_ms
    assert barriers.lagging(barrier, world.reading("a")) == []


def test_a_call_does_not_wait_for_writes_that_were_dropped():
    calls = Calls()
    call = calls.begin("count", (), 10, NEVER)
    calls.limit(3)
    assert calls.take(2, 0) == []
    assert calls.take(3, 0) == [call.request(0)]


def test_an_upstream_is_busy_while_a_call_waits(world, process):
    assert not world.upstream("a").is_busy()
    process.follower.call(ReplicaCall("seen", (1, 1)), process.now.mono_ns + 10**8)
    process.exchange()
    assert world.upstream("a").is_busy()
    world.run(110)
    assert not world.upstream("a").is_busy()


def test_an_answer_that_crosses_a_flush_is_returned_and_not_cached(world, process):
    world.put("a", "k", 1)
    call = process.follower.ask("k", process.now)
    process.send()
    process.follower.forget()
    assert "k" in process.follower.near.dropped
    world.run(2 * FAST.keepalive_ms)
    assert (call.result[-1], process.held("k")) == (1, None)
    assert "k" not in served(process).cached


def test_an_answer_with_a_queued_increment_is_cached_as_a_sum(world, process):
    world.put("a", "hits", 5)
    process.get("hits")
    world.put("a", "hits", 7)
    process.report()
    process.incr("hits")
    process.read()
    assert process.held("hits") == 8
    assert "hits" in process.follower.near.sums


def test_a_write_is_not_reported_back_to_its_writer(process):
    process.put("k", 1)
    process.send()
    assert not served(process).stale


def test_only_a_clear_may_have_no_key(world, process):
    with pytest.raises(Broken):
        world.upstream("a").applier.write(served(process), (messages.TOUCH, None, 1, 1, 0), world.reading("a"))


def test_a_peer_of_the_upstream_is_no_sibling(world, process):
    world.run(2 * FAST.keepalive_ms)
    [member] = [peer for peer in process.upstream_link.peers if peer.name == "b"]
    process.upstream_link.peers = [member._replace(indirect=True)]  # as in a cluster without a full mesh
    assert process.upstream_link.siblings() == []


def test_it_keeps_what_the_upstream_says_about_the_host(world, process):
    world.upstream("a").notify(served(process), (messages.HOST, [("deputy", True)], []))
    process.exchange()
    assert process.upstream_link.host == {"deputy": True}


def test_it_hears_of_links_that_end_and_begin(world, process):
    world.cut("a", "b")
    world.link("a", "b")
    process.exchange()
    assert [type(event) for event in process.follower.events][-2:] == [PeerDown, PeerUp]


def test_a_sent_write_from_the_future_is_stamped_again_for_the_next_upstream(world):
    world.add("fast", offset_ms=60_000)
    process = world.follower("fast", offset_ms=60_000)
    process.put("k", 1)
    process.send()
    world.crash("fast")
    process.attach("a")
    world.run(200)
    assert (world.everywhere("k"), process.refusals) == ([1, 1], [])


def test_a_safe_delete_from_the_future_does_not_lock_out_its_corrected_follower():
    world = cluster("ab", corrected=True)
    world.add("fast", offset_ms=60_000)
    process = world.follower("fast", offset_ms=60_000)
    world.put("a", "gone", "old")
    world.run(2 * FAST.max_drift_ms)  # the write of a follower is dated back by a further `max_drift`
    process.delete("gone")
    process.delete("renewed")
    process.get("watched")
    process.follower.queue.confirm(2, 2)
    process.frozen = True  # so it learns of the correction from a report, and not from the end of its connection
    world.link_all()
    world.run(200)
    world.put("a", "renewed", "newer")
    world.put("a", "watched", 1)
    world.run(20)
    process.frozen = False
    with pytest.raises(Broken, match="is corrected"):
        process.read()
    process.attach("fast")
    process.put("next", 1)
    world.run(200)
    assert process.refusals == []
    assert [world.everywhere(key) for key in ("gone", "renewed", "next")] == [[None] * 3, ["newer"] * 3, [1] * 3]


def correct_the_clock(world, process, after_ms=0):
    """Set back the upstream "fast", which has given its entries to nobody yet, and let `process` read that."""
    process.follower.queue.confirm(process.follower.queue.sent, process.follower.queue.sent)
    process.get("watched")
    process.frozen = True
    origin = world["fast"].origin
    world.link("fast", "a")
    if after_ms:
        world.run(after_ms)
    assert world["fast"].origin != origin
    world.put("fast", "watched", 1)
    process.report()
    process.frozen = False
    with pytest.raises(Broken, match="is corrected"):
        process.read()


@pytest.mark.parametrize("remove", ["delete", "clear"])
def test_a_safe_removal_from_the_future_outlasts_a_crash_just_after_the_correction(remove):
    world = cluster("ab", corrected=True)
    world.add("fast", offset_ms=60_000)
    process = world.follower("fast", offset_ms=60_000)
    world.put("a", "gone", "old")
    world.run(3 * FAST.max_drift_ms)
    process.delete("gone") if remove == "delete" else process.follower.clear(process.now)
    process.exchange()
    correct_the_clock(world, process)
    world.crash("fast")
    world.put("a", "later", 1)
    assert world.everywhere("gone") == ["old"] * 2
    process.attach("a")
    world.run(200)
    assert (world.everywhere("gone"), world.everywhere("later"), process.refusals) == ([None] * 2, [1] * 2, [])


def test_a_safe_delete_from_the_future_removes_no_later_write_of_another_follower():
    world = cluster("ab", corrected=True)
    world.add("fast", offset_ms=60_000)
    process = world.follower("fast", offset_ms=60_000)
    sibling = world.follower("fast", offset_ms=60_000)
    process.delete("k")
    world.run(10)
    sibling.put("k", "newer")
    sibling.leave()
    correct_the_clock(world, process)
    process.attach("fast")
    world.link_all()
    world.run(200)
    assert (world.everywhere("k"), process.refusals) == (["newer"] * 3, [])


@pytest.mark.parametrize("writer", ["itself", "a sibling"])
def test_a_safe_delete_spares_later_writes_although_the_fast_clock_has_dated_its_value_after_them(writer):
    ahead_ms = 10 * FAST.max_drift_ms
    world = cluster("ab", corrected=True)
    world.add("fast", offset_ms=ahead_ms)
    process = world.follower("fast", offset_ms=ahead_ms)
    sibling = world.follower("fast", offset_ms=ahead_ms)
    process.put("k", "old")
    world.run(ahead_ms)  # the stamp of "old" is no longer in the future, so it is not dated back
    process.delete("k")
    process.delete("other")
    world.run(10)
    later = process if writer == "itself" else sibling
    later.put("k", "newer")
    later.put("other", "newer")
    later.exchange()
    sibling.leave()
    correct_the_clock(world, process, after_ms=100)
    process.attach("fast")
    world.link_all()
    world.run(200)
    assert (world.everywhere("k"), world.everywhere("other"), process.refusals) == (["newer"] * 3, ["newer"] * 3, [])


def test_a_repeated_delete_that_is_stamped_again_removes_no_newer_write():
    world = WorldWithFollowers("a")
    world.add("fast", offset_ms=60_000)
    process = world.follower("fast", offset_ms=60_000)
    process.delete("k")
    process.send()
    process.follower.queue.confirm(1, 1)
    world.crash("fast")
    world.put("a", "k", "newer")
    world.run(100)
    process.attach("a")
    world.run(200)
    assert (world.get("a", "k"), process.refusals) == ("newer", [])


@pytest.mark.parametrize(
    ("change", "shown"),
    [
        (lambda world, process: None, "old"),
        (lambda world, process: world.put("a", "k", "new"), "new"),
        (lambda world, process: world["a"].operations.clear(world.reading("a")), None),
        (lambda world, process: process.put("k", "own"), None),
        (lambda world, process: process.follower.clear(process.now), None),
    ],
    ids=["none", "write", "clear", "own write", "own clear"],
)
def test_an_answer_that_outlasts_the_lease_shows_with_the_next_one_and_is_current(world, process, change, shown):
    world.put("a", "k", "old")
    process.follower.ask("k", process.now)
    process.send()
    process.report()
    change(world, process)
    for _ in range(2 * FAST.silent_ms // FAST.keepalive_ms):  # its frames arrive, but it gets none
        process.send()
        process.report()
        world.now_ms += FAST.keepalive_ms
    process.upstream_link.receive(process.down.popleft(), process.now)
    assert process.held("k") is None
    process.read()
    assert process.held("k") == shown
    assert process.get("k") == world.get("a", "k")


def test_it_stops_showing_a_former_value_when_its_upstream_does(world, process):
    world.put("b", "page", "old")
    world.carry()
    assert process.get("page") == "old"
    world.put("b", "page", "x" * 20_000)
    for _ in range(30):  # the requests for the chunks never arrive
        world.carry(("b", "a"))
        world.inject("a", "b")
        world.step(50)
        process.exchange()
    assert process.held("page") != "old"


def test_a_followers_write_leaves_the_own_writes_of_its_upstream_unsent():
    world = cluster("ab")
    process = world.follower("a")
    version = world.put("a", "own", "v")
    process.put("k", "v")
    process.send()
    assert world["a"].map.sent < version.stamp


def test_local_hits_keep_a_value_in_the_upstream():
    world = cluster("ab", maxsize=5)
    process = world.follower("a")
    process.put("hot", "v")
    for number in range(10):
        process.follower.table.promote("hot")
        world.run(world.tuning.keepalive_ms)
        world.put("b", number, "v")
    assert world.get("a", "hot") == "v"


@pytest.mark.parametrize(("others", "reports"), [(10, 2), (60, 10)])
def test_hits_are_reported_with_each_keepalive_once_the_upstream_is_half_full(others, reports, monkeypatch):
    world = cluster("ab", maxsize=100)
    process = world.follower("a")
    process.put("hot", "v")
    for number in range(others):
        world.put("b", number, "v")
    world.run(7 * world.tuning.keepalive_ms)
    taken = []
    take_used = type(process.follower).take_used
    monkeypatch.setattr(type(process.follower), "take_used", lambda self: taken.append(self) or take_used(self))
    world.run(10 * world.tuning.keepalive_ms)
    assert len(taken) == reports


def test_entries_with_too_many_fields_are_refused_by_both_sides():
    process = cluster("a").follower("a")
    with pytest.raises(Broken):
        checked_entry(dead_entry(64, 5, (1, 2, 3)))
    with pytest.raises(Broken):
        process.upstream_link._cache("k", (*live_entry(64, 5, 0, 1), "v"), process.now, used=True)


def test_a_follower_on_another_host_is_no_sibling():
    world = cluster("a")
    world.follower("a")
    assert world.upstream("a").siblings() == []


def test_a_bad_argument_of_a_call_is_answered_with_its_error():
    world = cluster("a")
    process = world.follower("a")
    world.upstream("a")._services["number"] = lambda _, text: int(text)
    call = process.follower.call(ReplicaCall("number", ("five",)), process.now.mono_ns + 10**9)
    process.exchange()
    assert "five" in call.error


@pytest.mark.parametrize(("size", "price"), [(10_000, "new"), (10, "old")])
def test_a_full_queue_gives_up_large_values_first_and_deletes_last(size, price):
    world = cluster("ab")
    process = world.follower("a", queue_bytes=50_000)
    for key in ("price", "token"):
        world.put("a", key, "old")
    world.run(10)
    process.detach()
    process.put("price", "new")
    process.delete("token")
    for number in range(20 if size > 10 else 200):
        last = process.put(number, "x" * size)
    process.attach("a")
    world.calm()
    assert (world.everywhere("token"), world.everywhere("price")) == ([None, None], [price, price])
    assert world["b"].map.context.reach(last.origin) >= last.stamp


@pytest.mark.parametrize("writes_later", [False, True])
@pytest.mark.parametrize("kind", ["set", "deleted", "expired"])
def test_no_event_of_an_older_change_follows_that_of_its_own_write(world, process, kind, writes_later):
    process.follower.listening = world["a"].operations.listening = True
    process.put("k", "first", ttl_ms=20 if kind == "expired" else 0)
    process.exchange()
    process.follower.take_events()
    operations = world["a"].operations
    if kind == "set":
        operations.put("k", "older", 0, world.reading("a"))
    elif kind == "deleted":
        operations.delete("k", world.reading("a"))
    world.processes.remove(process)  # so that it reads nothing meanwhile
    world.run(30)
    operations.expire_step(world.reading("a"))
    operations.take_events()
    if writes_later:
        process.put("k", "newest")
    process.exchange()
    heard = [(event.kind, event.remote) for event in process.follower.events if event.kind != "overwritten"]
    assert heard == [("set", False) if writes_later else (kind, True)]
