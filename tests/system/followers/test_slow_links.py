"""Progress counts in bytes: a job behind a slow link loses nothing, and delays nobody. Most hosts are simulated."""

import random
import subprocess
import sys
import time

import pytest

from crdtcache import Node
from crdtcache.testing import Simulation, sleep
from crdtcache.testing.virtual.placement import Placement
from tests.system.followers.support import address_of, distant
from tests.waiting import LIMIT_S

HOST, FAR = "eu-1", "us-1"
BYTES_A_SECOND = 100_000
JOB = """
import os, sys, crdtcache
cache = crdtcache.Node([sys.argv[1]], follow=True, control=False, close_timeout=1).start()
assert cache.wait_ready(60)
for number in range(int(sys.argv[2])):
    cache.set(number, os.urandom(int(sys.argv[3])))
"""


@pytest.fixture(autouse=True)
def followers_are_simulated(monkeypatch):
    """A simulation makes a member of each node. Leave the arguments of the job as they are."""
    placed = Placement._placed
    monkeypatch.setattr(Placement, "_placed", lambda self, given: given if given["follow"] else placed(self, given))


def hosts():
    return Simulation(lambda cache: cache, 2, regions=("eu", "us"), one_copy_per_host="process")


def slow_job(sim, work, bytes_a_second=BYTES_A_SECOND):
    """Begin `work` with a follower of HOST, behind a slow link. The follower is closed afterwards, as at an exit."""
    address = sim.call(lambda cache: cache.status()["address"], at=HOST)

    def job(cache):
        with Node([address], follow=True, region="eu", cluster=cache.cluster, insecure=True, control=False) as follower:
            assert follower.wait_ready(20)
            time.sleep(2)
            return work(follower)

    request = sim.request(job, at=FAR)
    sleep(1)
    sim.fault("throttle", FAR, 200, by=bytes_a_second)
    return request


def result_of(request):
    for _ in range(60):
        if request.ended is None:
            sleep(1)
    assert request.has_succeeded
    return request.result


@pytest.mark.sampled
@pytest.mark.parametrize(("count", "size"), [(1, 1_500_000), (12, 200_000), (2, 700_000)])
def test_the_close_waits_while_bytes_arrive(count, size):
    values = {f"report:{number}": random.Random(number).randbytes(size) for number in range(count)}
    with hosts() as sim:
        result_of(slow_job(sim, lambda follower: follower.update(values)))
        assert sim.call(lambda cache: {key: cache.fetch(key) for key in values}, at=HOST) == values


@pytest.mark.long
@pytest.mark.parametrize(("count", "size", "bytes_a_second"), [(25, 200_000, 500_000), (1, 400_000, 100_000)])
def test_a_real_job_has_stored_all_its_values_when_it_exits(count, size, bytes_a_second):
    with (
        Node(listen="127.0.0.1:0", control=False) as replica,
        distant(address_of(replica), 0, 8 * bytes_a_second) as address,
    ):
        subprocess.run([sys.executable, "-c", JOB, address, str(count), str(size)], check=True, timeout=LIMIT_S)
        assert len(replica) == count


def test_a_long_value_delays_no_confirmed_delete_and_no_lookup():
    def work(follower):
        assert follower["token"] == "valid"
        follower["report"] = random.Random(0).randbytes(1_500_000)
        began = time.monotonic()
        follower.get("other")
        lookup_s = time.monotonic() - began
        time.sleep(5)
        return lookup_s, follower.get("token")

    def revoke(cache):
        cache.delete("token")
        return cache.wait_replicated(to="region", timeout=4).ok

    with hosts() as sim:
        sim.call(lambda cache: cache.set("token", "valid"), at=HOST)
        request = slow_job(sim, work)
        sleep(2)
        assert sim.call(revoke, at=HOST)
        lookup_s, token = result_of(request)
        assert lookup_s < 2.5  # the report needs 15 s
        assert token is None


def test_a_job_ends_if_its_link_carries_nothing():
    with hosts() as sim:
        request = slow_job(sim, lambda follower: follower.set("report", bytes(600_000)))
        sleep(2)
        sim.fault("cut", FAR, 100)
        began = sim.now
        result_of(request)
        assert sim.now - began < 30


def test_the_close_waits_for_one_small_value_on_a_very_slow_link():
    report = random.Random(0).randbytes(450_000)
    with hosts() as sim:
        result_of(slow_job(sim, lambda follower: follower.set("report", report), bytes_a_second=30_000))
        assert sim.call(lambda cache: cache.fetch("report"), at=HOST) == report


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_value_that_outlasts_the_lease_is_read_unless_it_was_deleted_meanwhile(is_deleted):
    report = random.Random(0).randbytes(1_000_000)
    with hosts() as sim:
        sim.call(lambda cache: cache.set("report", report), at=HOST)
        request = slow_job(sim, lambda follower: follower.fetch("report", timeout=25))
        sleep(5)
        if is_deleted:
            sim.call(lambda cache: cache.delete("report"), at=HOST)
        assert result_of(request) == (None if is_deleted else report)
