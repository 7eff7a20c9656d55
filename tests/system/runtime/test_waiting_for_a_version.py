"""`wait_replicated` with a version: whom it asks for acks, and whom later waits skip after it."""

import pytest

from crdtcache import Version
from crdtcache.testing import Simulation, sleep

pytestmark = pytest.mark.slow

SHARINGS = [False, True, "process"]


def itself(node):
    return node


def is_replica(node):
    return node.status()["host"]["role"] == "full"


def confirm(node, version=None):
    return node.wait_replicated(version, to="region", timeout=1, skip_stalled=True)


def set_and_confirm_by_version(node, value):
    return confirm(node, node.set("cart", value))


def set_and_confirm(node, value):
    node["cart"] = value
    return confirm(node)


@pytest.mark.parametrize("sharing", SHARINGS)
@pytest.mark.parametrize("workers", [1, 2])
def test_an_own_version_is_confirmed_within_a_few_round_trips(sharing, workers):
    with Simulation(itself, 2, workers=workers, one_copy_per_host=sharing) as sim:
        sleep(3)
        for number in range(4):
            result = sim.call(set_and_confirm_by_version, number, at="node-1", worker=number % workers)
            assert result.ok, result.why
            assert result.elapsed < 0.2  # simulated time; a heartbeat comes far later
            assert sim.call("get", "cart", at="node-2") == number


def test_a_worker_that_has_become_the_replica_confirms_its_version_as_a_follower():
    with Simulation(itself, 2, workers=2, one_copy_per_host=True) as sim:
        sleep(3)
        follower = [sim.call(is_replica, at="node-1", worker=each) for each in (0, 1)].index(False)
        version = sim.call("set", "cart", "paid", at="node-1", worker=follower)
        sim.fault("kill", "node-1", 30, process="replica")
        sleep(3)
        assert sim.call(is_replica, at="node-1", worker=follower)
        assert sim.call(confirm, version, at="node-1", worker=follower).ok
        assert [sim.call("get", "cart", at="node-2", worker=each) for each in (0, 1)] == ["paid", "paid"]


def test_an_own_version_stays_confirmed_while_later_writes_are_cut_off():
    with Simulation(itself, 2) as sim:
        version = sim.call("set", "cart", "paid", at="node-1")
        assert sim.call(confirm, version, at="node-1").ok
        sim.fault("cut", "node-1", 5)
        sim.call("set", "cart", "shipped", at="node-1")
        assert sim.call(confirm, version, at="node-1").ok
        assert not sim.call(confirm, at="node-1").ok


@pytest.mark.parametrize("sharing", SHARINGS)
def test_a_silent_host_delays_one_wait_for_an_own_version(sharing):
    with Simulation(itself, 2, one_copy_per_host=sharing) as sim:
        sleep(3)
        sim.fault("cut", "node-2", 3)
        first = sim.call(set_and_confirm_by_version, "paid", at="node-1")
        second = sim.call(set_and_confirm_by_version, "shipped", at="node-1")
        assert (first.ok, second.ok) == (False, False)
        assert second.elapsed < 0.2 < first.elapsed
        sim.settle()
        assert sim.call(set_and_confirm_by_version, "returned", at="node-1").ok


@pytest.mark.parametrize("sharing", SHARINGS)
@pytest.mark.parametrize(("later_stamp", "other_origin"), [(0, 1), (1 << 40, 0)])
def test_a_wait_for_a_version_that_no_node_has_leaves_all_hosts_awaited(sharing, later_stamp, other_origin):
    with Simulation(itself, 2, one_copy_per_host=sharing) as sim:
        real = sim.call("set", "cart", "old", at="node-1")
        sleep(3)
        lost = Version(real.stamp + later_stamp, real.origin + other_origin)
        for waiter, reader in (sim.hosts, reversed(sim.hosts)):
            sim.call(confirm, lost, at=waiter)
            assert sim.call(set_and_confirm, f"paid at {waiter}", at=waiter).ok
            assert sim.call("get", "cart", at=reader) == f"paid at {waiter}"


def test_a_wait_for_another_host_s_resent_write_leaves_that_host_awaited():
    with Simulation(itself, 2, one_copy_per_host="process") as sim:
        sim.call("set", "cart", "old", at="node-1")
        sleep(1)
        sim.fault("cut", "node-1", 25)
        sleep(1)
        sim.call("set", "ends with the replica", True, at="node-1")
        sleep(12)
        resent = sim.call("set", "cart", "resent", at="node-1")
        sleep(1)
        sim.call("set", "cart", "newest", at="node-2")
        sim.fault("kill", "node-1", 0.2, process="replica")
        sim.settle()
        assert not sim.call(confirm, resent, at="node-2").ok
        assert sim.call(set_and_confirm, "paid", at="node-2").ok
        assert sim.call("get", "cart", at="node-1") == "paid"
