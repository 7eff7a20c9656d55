"""`partition_ttl` bounds a revocation that is stuck or lost, and costs a healthy cluster no hits. In virtual time."""

import random
from contextlib import contextmanager

import pytest

from crdtcache.testing import Simulation, sleep

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("mode", [False, "process"])]

LIMIT_S = 2
BOUND_S = LIMIT_S + 3.5


def grants(node):
    return node.namespace("grant", ttl="1d", partition_ttl=LIMIT_S)


def grant(node):
    grants(node)["door"] = "open"


def revoke(node):
    grants(node).delete("door")


def is_granted(node):
    return grants(node).fetch("door") is not None


@contextmanager
def hosts_with_a_grant(mode):
    with Simulation(lambda node: node, 3, one_copy_per_host=mode, path="cache") as sim:
        sleep(3)
        sim.call(grant, at="node-1")
        sleep(BOUND_S)
        assert granting(sim) == list(sim.hosts)
        yield sim


def granting(sim, hosts=None):
    return [host for host in hosts or sim.hosts if sim.call(is_granted, at=host)]


def assert_revoked_for(sim, seconds):
    for _ in range(4 * seconds):
        assert not granting(sim, ["node-1", "node-2"])
        sleep(0.25)


@pytest.mark.sampled
def test_a_rolling_deploy_keeps_the_hits(mode):
    with hosts_with_a_grant(mode) as sim:
        for host in sim.hosts:
            others = [each for each in sim.hosts if each != host]
            sim.fault("deploy", host, 5)
            for _ in range(20):
                sleep(0.4)
                assert granting(sim, others) == others
            sim.settle()
        assert granting(sim) == list(sim.hosts)


def test_a_link_that_reconnects_without_carrying_the_writes_counts_as_cut(mode):
    with hosts_with_a_grant(mode) as sim:
        sim.fault("choke", "node-3", 25)
        sim.call("set", "photo", random.Random(1).randbytes(5_000), at="node-3")
        sim.call(revoke, at="node-3")
        sleep(BOUND_S)
        assert_revoked_for(sim, 25)


def test_a_revocation_that_is_lost_with_its_host_holds_on_new_replicas_and_after_a_restart_of_all(mode):
    with hosts_with_a_grant(mode) as sim:
        sim.fault("cut", "node-3", 3)
        sim.call(revoke, at="node-3")
        sim.fault("crash", "node-3", 4, loses_disk=True)
        sleep(BOUND_S)
        assert_revoked_for(sim, 5)
        sim.settle()
        assert not granting(sim)
        for host in sim.hosts:
            sim.fault("deploy", host, 3)
        sim.settle()
        assert sim.call("fetch", "grant:door", at="node-3") == "open"
        assert not granting(sim)
        sleep(3)
        sim.call(grant, at="node-2")
        sleep(BOUND_S)
        assert granting(sim) == list(sim.hosts)


@pytest.mark.sampled
@pytest.mark.parametrize("ends_unseen", [False, True])
def test_a_host_that_has_left_and_starts_behind_a_cut_counts(mode, ends_unseen):
    with hosts_with_a_grant(mode) as sim:
        sim.fault("deploy", "node-3", 8)
        sleep(4)
        sim.fault("cut", "node-3", 80)
        sim.call(revoke, at="node-3")
        sleep(BOUND_S)
        assert_revoked_for(sim, 2)
        if ends_unseen:
            sim.fault("crash", "node-3", 1, loses_disk=True)
        sim.settle()
        assert_revoked_for(sim, 2)


@pytest.mark.parametrize(("fault", "keeps_hits"), [("deploy", True), ("crash", False)])
def test_values_from_the_disks_are_trusted_only_after_an_orderly_stop(mode, fault, keeps_hits):
    with hosts_with_a_grant(mode) as sim:
        for host in sim.hosts:
            sim.fault(fault, host, 1)
        sim.settle()
        assert sim.call("fetch", "grant:door") == "open"
        assert granting(sim) == (list(sim.hosts) if keeps_hits else [])
