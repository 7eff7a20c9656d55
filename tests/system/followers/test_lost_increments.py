"""A wait fails if an increment of its worker may have ended with the replica, and only then."""

import asyncio
import time

import pytest

from crdtcache import Node
from crdtcache.node import assembly_of
from crdtcache.testing import Simulation, sleep
from tests.system.followers.support import address_of, eventually, following

pytestmark = pytest.mark.slow

HERE, THERE = "node-1", "node-2"


def itself(node):
    return node


def follows(node):
    return assembly_of(node).roles.replica is None


def count(node, works_s=0):
    node.incr("orders")
    time.sleep(works_s)
    return node.wait_replicated(timeout=20).ok


async def count_in_tasks(node):
    async def one(works_s):
        node.incr("orders")
        await asyncio.sleep(works_s)
        return (await node.areplicated(timeout=20)).ok

    return await asyncio.gather(one(0), one(0), one(4))


def total(sim):
    sim.settle()
    return sim.call(lambda node: node["orders"], at=THERE)


def kill_the_replica(sim):
    sim.fault("kill", HERE, 1, process="replica")


@pytest.mark.sampled
@pytest.mark.parametrize("sharing", ["process", True])
def test_each_request_learns_that_its_increment_is_lost(sharing):
    with Simulation(itself, 2, workers=2, one_copy_per_host=sharing) as sim:
        worker = next(each for each in range(2) if sim.call(follows, at=HERE, worker=each))
        assert sim.call(count, at=HERE, worker=worker)
        sim.fault("stall", HERE, 0.3, process="replica")
        threads = [sim.request(count, works_s, at=HERE, worker=worker) for works_s in (0, 0, 3)]
        tasks = sim.request(count_in_tasks, at=HERE, worker=worker)
        sleep(0.1)
        kill_the_replica(sim)
        assert total(sim) == 1
        assert [each.result for each in threads] + tasks.result == [False] * 6
        assert sim.call(count, at=HERE, worker=worker)
        assert total(sim) == 2


def test_an_increment_that_only_the_replica_has_had_for_long_is_lost_with_it():
    with Simulation(itself, 2, one_copy_per_host="process") as sim:
        assert sim.call(count, at=HERE)
        sim.fault("cut", HERE, 14)
        request = sim.request(count, 20, at=HERE)
        sleep(13)
        kill_the_replica(sim)
        assert (total(sim), request.result) == (1, False)


def test_an_increment_from_behind_a_cut_returns_from_the_folder_of_a_killed_replica():
    with Simulation(itself, 2, one_copy_per_host="process", path="cache") as sim:
        assert sim.call(count, at=HERE)
        sim.fault("cut", HERE, 7)
        sim.call("incr", "orders", 10, at=HERE)
        sleep(3)
        kill_the_replica(sim)
        sleep(4)
        sim.call("incr", "orders", 100, at=HERE)
        assert total(sim) == 111
        assert sim.call("fetch", "orders", at=HERE) == 111


def test_a_return_to_the_same_replica_confirms_no_increment_that_the_other_host_lacks():
    def count_and_reconnect(node):
        node.incr("orders")
        time.sleep(0.2)
        connection = assembly_of(node).roles.connection
        with connection.lock:
            connection.detach("interrupted")  # as when a signal handler raises
        time.sleep(0.4)
        return node.wait_replicated(timeout=0.3).ok

    with Simulation(itself, 2, one_copy_per_host="process") as sim:
        assert sim.call(count, at=HERE)
        sim.fault("stall", THERE, 2, process="replica")
        assert not sim.call(count_and_reconnect, at=HERE)


def test_a_crash_fails_no_wait_if_the_other_host_has_the_increments():
    with Simulation(itself, 2, one_copy_per_host="process") as sim:
        unconfirmed = sim.request(count, 6, at=HERE)
        sleep(3)
        assert sim.call(count, at=HERE)
        kill_the_replica(sim)
        assert (total(sim), unconfirmed.result) == (2, True)


def test_an_upstream_that_closes_hands_the_increments_over():
    with (
        Node(listen="127.0.0.1:0", control=False) as first,
        following(address_of(first)) as follower,
        Node([address_of(first)], listen="127.0.0.1:0", control=False) as second,
    ):
        eventually(lambda: second.wait_ready(0) and len(follower.peers) == 2)
        upstream, heir = (first, second) if follower.peers[0].name == first.name else (second, first)
        follower.incr("orders")
        eventually(lambda: upstream.get("orders") == 1)
        upstream.close()
        assert follower.wait_replicated(timeout=30)
        assert heir["orders"] == 1
