"""An old folder is given up if the hosts that went on without it are back without their disks, and only then."""

import pytest

from crdtcache.testing import Simulation, sleep

AWAY_S = 200


def cluster_of(hosts, seed=0):
    return Simulation(
        lambda cache: cache, hosts, seed=seed, path="cache", one_copy_per_host="process", join_timeout="1d"
    )


def found(sim, hosts):
    return [sim.call(lambda cache: sorted(cache.get_many(["ended", "kept", "new"])), at=host) for host in hosts]


@pytest.mark.parametrize("stop", ["deploy", "power"])
@pytest.mark.parametrize("other_is_first", [False, True])
@pytest.mark.sampled
def test_an_outlived_folder_revives_nothing(stop, other_is_first):
    with cluster_of(2) as sim:
        sim.call("set", "ended", 1, at="node-1")
        sleep(2)
        sim.fault(stop, "node-2", AWAY_S)
        sleep(10)
        sim.call("delete", "ended", at="node-1")
        sleep(AWAY_S - 90)
        sim.fault("power", "node-1", 5 if other_is_first else 85, loses_disk=True)
        sleep(60 if other_is_first else 100)
        sim.call("set", "new", 1, at="node-1")
        sim.settle()
        assert found(sim, ["node-1", "node-2"]) == [["new"], ["new"]]
        sleep(10)
        assert "back without their disks" in str(sim.call("status", at="node-2")["conditions"])


@pytest.mark.parametrize("seed", [0, 1, 4])
def test_it_is_judged_although_a_ready_member_answers_before_the_other_seeds(seed):
    with cluster_of(2, seed) as sim:
        sim.call("set", "ended", 1, at="node-1")
        sleep(2)
        sim.fault("deploy", "node-1", AWAY_S)
        sleep(10)
        sim.call("delete", "ended", at="node-2")
        sim.fault("power", "node-2", AWAY_S - 70, loses_disk=True)
        sleep(AWAY_S - 8)
        sim.settle()
        assert found(sim, sim.hosts) == [[], []]


@pytest.mark.parametrize(("away_s", "hosts", "loses_disk"), [(AWAY_S, 2, False), (40, 2, True), (AWAY_S, 3, True)])
def test_a_power_cut_of_all_hosts_keeps_the_folders(away_s, hosts, loses_disk):
    with cluster_of(hosts) as sim:
        sim.call("set", "kept", 1, at="node-1")
        sleep(2)
        for number in range(hosts):
            sim.fault("power", f"node-{number + 1}", away_s, loses_disk=loses_disk and not number)
        sim.settle()
        assert found(sim, ["node-1", "node-2"]) == [["kept"], ["kept"]]


def test_silence_alone_sets_nothing_aside():
    with cluster_of(2) as sim:
        sim.call("set", "kept", 1, at="node-1")
        sleep(2)
        sim.fault("cut", "node-2", AWAY_S + 100)
        sim.fault("power", "node-2", AWAY_S)
        sleep(AWAY_S + 60)
        assert found(sim, ["node-2"]) == [["kept"]]


def test_a_replica_that_starts_in_a_partition_takes_back_no_value_that_it_has_replaced():
    with Simulation(lambda cache: cache, 2, max_bytes="300kB") as sim:
        sim.call("set_many", {"ended": 1, "kept": 1}, at="node-1")
        sleep(2)
        sim.fault("cut", "node-2", 80)
        sim.fault("crash", "node-2", 1)
        sim.call("set", "ended", 2, at="node-2")
        for batch in range(16):
            sim.call("set_many", {(batch, row): bytes(300) for row in range(150)}, at="node-2")
            sleep(2)
        sim.settle()
        assert sim.call("fetch", "ended", at="node-2") != 1
        assert sim.call("fetch", "kept", at="node-1") == 1
