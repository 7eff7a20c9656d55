"""Each replica and follower knows whether a process of 0.13.0 may run in its cluster."""
# Only for a rolling upgrade with 0.13.0.

import pytest

from tests.compat.release import TOP
from tests.compat.service import running
from tests.protocol.following import WorldWithFollowers, cluster
from tests.waiting import eventually

ASK = "node._state.backend.may_run_0_13"


def answers(world):
    return {replica.old_nodes.may_run for replica in world.nodes.values()}


def test_a_follower_assumes_one_until_its_upstream_knows_better():
    world = cluster()
    process = world.follower()
    assert process.follower.may_run_0_13
    process.attach("a")
    assert not process.follower.may_run_0_13
    process.detach()
    assert process.follower.may_run_0_13


def test_the_news_passes_through_a_ring_and_does_not_outlive_the_worker():
    world = WorldWithFollowers("abcde")
    for one, other in ("ab", "bc", "cd", "de", "ea"):
        world.link(one, other)
    world.carry()
    world["a"].old_nodes.note_workers(any_old=True)
    world.carry()
    assert [world["c"].members.known[world[name].origin].hops_to_old for name in "bd"] == [1, 2]
    world.link_all()
    world["a"].old_nodes.note_workers(any_old=False)
    world.carry()
    assert answers(world) == {False}


@pytest.mark.parametrize("had_old_worker", [False, True])
def test_a_member_that_is_cut_off_counts_as_it_was_last_known(had_old_worker):
    world = cluster()
    world["a"].old_nodes.note_workers(any_old=had_old_worker)
    world.carry()
    world.cut_off("a")
    world.run(5_000)
    assert answers(world) == {had_old_worker}


@pytest.mark.slow
@pytest.mark.parametrize("role", [{}, {"follow": True, "listen": None}], ids=["replica", "follower"])
def test_all_see_a_process_of_the_release_come_and_go(role, last_release):
    with running(TOP) as first:
        seeds = [first("node.status()['address']")]
        with running(TOP, peers=seeds) as second:
            near_second = [second("node.status()['address']")]
            with running(TOP, peers=near_second, follow=True, listen=None) as follower:
                nodes = (first, second, follower)
                eventually(lambda: not any(node(ASK) for node in nodes))
                with running(last_release, peers=seeds, **role):
                    eventually(lambda: all(node(ASK) for node in nodes))
                eventually(lambda: not any(node(ASK) for node in nodes))
