"""A follower may not know that its connection has ended, and serves its entries meanwhile. Rule: "visible" (N7)."""

import pytest

from crdtcache_sim.engine.manual import FAST
from tests.protocol.following import cluster


@pytest.fixture
def world():
    return cluster("ab")


@pytest.fixture
def process(world):
    world.put("a", "session", "in")
    process = world.follower("a")
    assert process.get("session") == "in"
    return process


def end_at_the_upstream(world, link, **how):
    world.upstream("a").lost(link, world.reading("a"), **how)


def awaited(world):
    barriers = world.upstream("a").barriers
    return [each.name for each in barriers.lagging(barriers.begin(world.reading("a")), world.reading("a"))]


@pytest.mark.parametrize("begins_first", [False, True])
def test_a_delete_is_confirmed_only_after_the_lease(world, process, begins_first):
    barriers = world.upstream("a").barriers
    process.frozen = True
    if not begins_first:
        end_at_the_upstream(world, process.link)
    world.delete("a", "session")
    barrier = barriers.begin(world.reading("a"))
    end_at_the_upstream(world, process.link)
    began_ms = world.now_ms
    assert process.held("session") == "in"
    while not barriers.is_passed(barrier, world.reading("a")):
        world.now_ms += 1
        assert world.now_ms - began_ms <= FAST.silent_ms + FAST.keepalive_ms // 10
    assert process.held("session") is None


def test_members_await_an_ack_until_the_lease_is_over(world, process):
    (link,) = world["b"]._state.links.values()
    process.frozen = True
    end_at_the_upstream(world, process.link)
    world.run(FAST.silent_ms // 2)
    assert link.peer.followed
    world.run(FAST.silent_ms)
    assert not link.peer.followed


def test_each_follower_is_awaited_for_its_own_lease(world, process):
    end_at_the_upstream(world, process.link)
    world.now_ms += FAST.silent_ms // 2
    later = world.follower("a")
    end_at_the_upstream(world, later.link)
    assert len(awaited(world)) == 2
    world.now_ms += FAST.silent_ms * 3 // 4
    world.upstream("a").advance(world.reading("a"))
    assert awaited(world) == [later.upstream_link.identity.name]


def test_the_wait_ends_when_the_follower_connects_again(world, process):
    end_at_the_upstream(world, process.link)
    assert awaited(world)
    process.attach("a")
    assert not awaited(world)


def test_a_follower_that_has_connected_again_already_is_not_awaited(world, process):
    former = process.link
    process.upstream_link.lost(process.now)
    process.at = None
    process.attach("a")
    end_at_the_upstream(world, former)
    assert not awaited(world)


def test_a_follower_that_has_hung_up_is_not_awaited(world, process):
    end_at_the_upstream(world, process.link, has_hung_up=True)
    assert not awaited(world)


def test_a_follower_that_has_left_is_not_awaited_after_a_reset(world, process):
    process.upstream_link.leave()
    process.send()
    end_at_the_upstream(world, process.link)
    assert not awaited(world)


def test_a_follower_that_was_dropped_as_silent_is_not_awaited_again(world, process):
    process.frozen = True
    while world.upstream("a").followers:
        world.run(10)
    assert not awaited(world)


def test_a_broken_stream_does_not_delay_the_readiness_of_the_replica(world, process):
    end_at_the_upstream(world, process.link)
    assert not world.upstream("a").barriers.awaits_writes(world.reading("a"))
