"""A node with peers is cut off all the same if they are all on its host, or all in its region."""

import sys
from contextlib import ExitStack

import pytest

from crdtcache import Node, Tuning
from tests.memory import MemoryCluster
from tests.ports import free_port
from tests.waiting import eventually

QUICK = Tuning(redial_ms=100)
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="hosts are addresses in 127/8")


def conditions(*nodes):
    return [(each["kind"], each["subject"]) for node in nodes for each in node.status()["condition_records"]]


def worker(running, seeds, at):
    return running.enter_context(Node(seeds, listen=at, control=False, tuning=QUICK))


@pytest.mark.long
@on_linux
@pytest.mark.slow
def test_two_workers_of_a_cut_off_host_say_so_until_another_host_answers(caplog):
    here, there, never = (f"127.0.{host}.1:{free_port()}" for host in (1, 2, 3))
    with ExitStack() as running:
        pair = [worker(running, [here, there, never], here) for _ in range(2)]
        eventually(lambda: conditions(*pair).count(("isolated", "")) == 2)
        eventually(lambda: "no other host can be reached" in caplog.text)
        worker(running, [here], there)
        eventually(lambda: conditions(*pair) == [("silent-seed", "")] * 2)
        assert all(never in node.status()["conditions"][0] for node in pair)


def test_a_region_that_is_cut_off_is_named_on_both_sides_and_one_that_has_left_is_not():
    with MemoryCluster(4, regions=["eu", "us"]) as cluster:
        eu, us = cluster[::2], cluster[1::2]
        cluster.cut("eu", "us")
        cluster.advance("30s")
        assert conditions(*eu, *us) == [("region", "us")] * 2 + [("region", "eu")] * 2
        cluster.heal()
        cluster.advance("10s")
        assert conditions(*cluster) == []
        for node in us:
            node.close()
        cluster.advance("60s")
        assert conditions(*eu) == []


@pytest.mark.parametrize("has_disk", [False, True])
def test_only_the_last_node_of_a_cluster_without_a_disk_says_that_its_entries_are_lost(caplog, tmp_path, has_disk):
    with Node(listen="127.0.0.1:0", control=False) as private:
        private["a"] = 1
    with Node(listen="127.0.0.1:0", control=False, path=tmp_path if has_disk else None) as last:
        with Node([last.status()["address"]], listen=None, control=False) as first:
            assert first.wait_ready(60)
            first.update(a=1, b=2)
        assert "lost" not in caplog.text
    assert ("2 entries are lost" in caplog.text) is not has_disk
