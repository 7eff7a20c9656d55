"""Q4: a lock or a used code outlasts a conflict that arrives after the replica of its winner has gone."""

import pytest

from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.lock import Lock
from crdtcache.core.map.reservations import Reservations
from crdtcache.testing import Simulation, sleep

pytestmark = pytest.mark.slow


def hosts(n, **settings):
    return Simulation(lambda node: node, n, regions=["eu", "us"], **settings)


def lock_of(node):
    return Lock(FirstUse(node, 10), 2.0, "export", timeout=600, blocking=False)


def take(node, token):
    return lock_of(node).acquire(token=token)


def release(node, token):
    lock_of(node).do_release(token)


def take_on_both_sides(sim, cut_s=30):
    """Europe takes the lock and keeps it. America, which is cut off, takes it later and releases it."""
    sim.fault("cut", "us", cut_s)
    assert sim.call(take, "of eu", at="eu-1")
    sleep(0.1)
    assert sim.call(take, "of us", at="us-1")
    sim.call(release, "of us", at="us-1")
    sleep(2)


def assert_taken_until_released(sim, hosts):
    sleep(1)
    assert [sim.call(take, "early", at=host) for host in hosts] == [False] * len(hosts)
    sim.call(release, "of eu", at=hosts[0])
    sleep(1)
    assert sim.call(take, "next", at=hosts[-1])


@pytest.mark.sampled
@pytest.mark.parametrize("sharing", ["process", False])
@pytest.mark.parametrize("fault", ["crash", "deploy"])
def test_the_successor_on_the_same_disk_keeps_the_lock_taken(fault, sharing):
    with hosts(2, path="cache", one_copy_per_host=sharing) as sim:
        take_on_both_sides(sim)
        sim.fault(fault, "eu-1", 1)
        sim.settle()
        assert_taken_until_released(sim, sim.hosts)


def test_so_it_does_if_its_peer_still_takes_the_crashed_replica_for_alive():
    with hosts(2, path="cache", one_copy_per_host="process") as sim:
        take_on_both_sides(sim, cut_s=7)
        sim.fault("kill", "us-1", 0.3, process="replica")  # its successor has not seen the link fall silent
        sleep(2)
        sim.fault("crash", "eu-1", 0.2)
        sim.settle()
        assert_taken_until_released(sim, sim.hosts)


@pytest.mark.sampled
@pytest.mark.parametrize("fault", ["crash", "power", "deploy", "pause"])
def test_a_neighbour_keeps_the_lock_taken(fault):
    with hosts(3) as sim:
        take_on_both_sides(sim)
        sim.fault(fault, "eu-1", 60)
        sleep(40)
        assert not sim.call(take, "early", at="eu-2")
        sim.settle()
        assert_taken_until_released(sim, sim.hosts)


def test_the_lock_outlasts_a_rolling_deploy_of_its_whole_region():
    with hosts(3) as sim:
        take_on_both_sides(sim)
        sim.fault("cut", "us", 200)
        sim.fault("deploy", "eu", 1)
        sim.settle()
        assert_taken_until_released(sim, sim.hosts)


@pytest.mark.parametrize("releaser", ["eu-1", "eu-2"])
def test_a_host_that_has_missed_the_release_does_not_take_the_next_lock_for_a_conflict(releaser):
    with hosts(3) as sim:
        assert sim.call(take, "first", at="eu-1")
        sleep(1)
        sim.fault("cut", "us", 20)
        sim.call(release, "first", at=releaser)
        sleep(1)
        sim.fault("crash", "eu-1", 1)
        sleep(8)
        assert sim.call(take, "second", at="eu-2")
        sim.call(release, "second", at="eu-2")
        sim.settle()
        sleep(1)
        assert sim.call(take, "third", at="us-1")


def test_the_replica_that_returns_ends_the_reservation_of_a_lock_that_it_has_released():
    with hosts(3) as sim:
        take_on_both_sides(sim)
        sim.fault("cut", "eu-1", 60)
        sim.call(release, "of eu", at="eu-1")
        sleep(40)
        assert not sim.call(take, "early", at="eu-2")
        sim.settle()
        sleep(1)
        assert sim.call(take, "next", at="eu-2")


def test_a_host_that_was_away_for_minutes_does_not_undo_the_release_by_a_successor():
    with hosts(3) as sim:
        assert sim.call(take, "first", at="eu-1")
        sleep(1)
        sim.fault("cut", "us", 90)
        sim.fault("deploy", "eu-1", 1)
        sleep(10)
        sim.call(release, "first", at="eu-1")
        sleep(1)
        assert sim.call(take, "second", at="eu-2")
        sim.call(release, "second", at="eu-2")
        sim.settle()
        sleep(15)
        assert sim.call(take, "third", at="eu-2")


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
def test_the_expired_reservation_of_a_stand_in_is_no_release_of_a_renewed_lock(seed):
    def hold(node):
        with node.lock("export", ttl=15, renew=True) as held:
            sleep(55)
            return held.owned()

    with hosts(3, seed=seed) as sim:
        sim.fault("cut", "us", 8)
        holder = sim.request(hold, at="eu-1")
        sleep(0.5)
        assert sim.call(take, "of us", at="us-1")
        sim.call(release, "of us", at="us-1")
        sim.fault("cut", "eu-1", 30)
        sleep(48)
        assert not sim.call(take, "early", at="eu-2")
        sim.settle()
        assert holder.result


def take_in_both_regions(sim, winner):
    """`winner` takes the lock. America takes and releases it too, and that news is still on its way to Europe."""
    sim.fault("delay", "us", 2, by=0.2)
    assert sim.call(take, "of eu", at=winner)
    sleep(0.05)
    assert sim.call(take, "of us", at="us-1")
    sim.call(release, "of us", at="us-1")


# One of the two is the gateway for America's writes, and the other gets them later.
either_host = pytest.mark.parametrize(("winner", "neighbour"), [("eu-1", "eu-2"), ("eu-2", "eu-1")])


@either_host
def test_a_neighbour_stands_in_if_the_conflict_arrives_before_it_has_noticed_the_loss(winner, neighbour):
    with hosts(3) as sim:
        take_in_both_regions(sim, winner)
        sim.fault("cut", winner, 7)
        sleep(4)
        sim.fault("crash", winner, 1)
        sim.settle()
        assert_taken_until_released(sim, [neighbour, winner, "us-1"])


@either_host
def test_the_neighbour_grants_no_lock_while_it_has_not_noticed_the_loss(winner, neighbour):
    with hosts(3) as sim:
        take_in_both_regions(sim, winner)
        sim.fault("cut", winner, 7)
        for _ in range(8):
            sleep(0.4)
            assert not sim.call(take, "early", at=neighbour)
        sim.settle()
        assert_taken_until_released(sim, [winner, neighbour])


@either_host
@pytest.mark.parametrize(("fault", "after_s"), [("deploy", 0), ("crash", 5)])
def test_a_release_that_has_crossed_the_conflict_outlasts_its_replica(winner, neighbour, fault, after_s, monkeypatch):
    # A delta has only the latest entry of a key, so the neighbour may never get the release itself.
    monkeypatch.setattr(Reservations, "_note_beaten", lambda *_: None)
    with hosts(3) as sim:
        take_in_both_regions(sim, winner)
        sim.fault("cut", winner, 0.5)
        sim.call(release, "of eu", at=winner)
        sleep(1.5 + after_s)
        sim.fault(fault, winner, 1)
        sim.settle()
        assert sim.call(take, "next", at=neighbour)


@either_host
def test_a_release_that_reaches_the_neighbour_after_the_conflict_counts_there(winner, neighbour):
    with hosts(3) as sim:
        take_in_both_regions(sim, winner)
        sim.fault("delay", winner, 1, by=0.3)
        sleep(0.1)
        sim.call(release, "of eu", at=winner)
        sleep(1.5)
        sim.fault("crash", winner, 1)
        sim.settle()
        assert sim.call(take, "next", at=neighbour)
