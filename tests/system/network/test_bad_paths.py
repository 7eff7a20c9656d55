"""Paths that drop large packets, and a port that another service has."""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from crdtcache import JoinRefused, Node
from crdtcache.config import addresses
from crdtcache.network.connecting import listen_and_dial, tcp_sockets
from crdtcache.testing import Simulation, sleep
from crdtcache.timeouts import TIMEOUTS
from tests.ports import free_port
from tests.waiting import eventually

pytestmark = pytest.mark.slow

# A token bucket drops each packet that is larger than its burst, and tells nobody. It counts 14 bytes of Ethernet.
TUNNEL = """
ip link set lo up mtu 1500 gso_max_segs 1 && ip address add 192.0.2.1 dev lo &&
tc qdisc add dev lo root tbf rate 10mbit limit 1mb burst {burst} && exec "$@"
"""


def behind_tunnel(mtu, check):
    inside = ["unshare", "--net", "sh", "-c", TUNNEL.format(burst=mtu + 14), "sh"]
    if not shutil.which("unshare") or subprocess.run([*inside, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs root on Linux, and iproute2")
    # The plugin makes it a test run. Otherwise a write that has never crossed the link gives the exit status 120.
    program = f"import crdtcache.contrib.pytest, {__name__} as tests; tests.with_nodes(tests.{check.__name__})"
    subprocess.run([*inside, sys.executable, "-c", program], cwd=Path(__file__).parents[3], check=True, timeout=300)


def with_nodes(check):
    settings = {"insecure": True, "close_timeout": 1}
    for port, role in (7001, {"listen": None}), (7002, {"follow": True}):
        address = f"192.0.2.1:{port}"
        with Node(listen=address, **settings) as near, Node([address], **role, **settings) as far:
            assert far.wait_ready(60)
            check(near, far)


def large_values_cross(near, far):
    value = os.urandom(8_000)
    near["there"] = far["back"] = value
    eventually(lambda: far.get("there") == near.get("back") == value)


def both_report_the_link(near, far):
    far["large"] = os.urandom(8_000)
    for node in near, far:
        eventually(lambda node=node: any(each["kind"] == "flapping" for each in node.status()["condition_records"]))


def test_replicas_and_followers_work_behind_the_smallest_mtu_of_ipv6():
    behind_tunnel(1_280, large_values_cross)


def test_a_link_that_keeps_breaking_is_a_condition_on_both_sides():
    behind_tunnel(1_000, both_report_the_link)


def test_a_link_that_keeps_breaking_beside_its_detour_is_one_condition():
    with Simulation(lambda node: node, 3, regions=["eu", "us", "ap"]) as sim:
        sleep(3)
        for _ in range(4):
            sim.fault("cut", "eu", 4, towards="us")
            sleep(8)
        assert sim.call("status", at="eu-1")["conditions"] == [
            "the link to us was interrupted, and is on trial: writes take a detour through ap"
        ]


@pytest.mark.parametrize("differs", [{"cluster": "second"}, {"secret": "another one"}])
def test_a_neighbour_with_the_same_seeds_takes_the_port_only_if_its_owner_stays_away(monkeypatch, caplog, differs):
    caplog.set_level("INFO", "crdtcache")
    default_port = free_port()
    monkeypatch.setattr(tcp_sockets, "DEFAULT_PORT", default_port)
    monkeypatch.setattr(addresses, "DEFAULT_PORT", default_port)
    monkeypatch.setattr(listen_and_dial, "_INHERIT_S", 0.01)
    seeds = [f"127.0.0.1:{default_port}"]
    with Node(seeds) as first, Node(seeds, **differs) as second:
        eventually(lambda: any(each["kind"] == "refused" for each in second.status()["condition_records"]))
        first.close()
        time.sleep(0.3)  # many chances to inherit
        monkeypatch.setattr(TIMEOUTS, "foreign_port_s", 0.0)
        with Node(seeds) as restarted:
            assert restarted.status()["address"] == seeds[0]
            eventually(lambda: any(each["kind"] == "strangers" for each in restarted.status()["condition_records"]))
        eventually(lambda: "which is free now" in caplog.text)


def test_a_second_service_leaves_the_default_port_to_the_first(monkeypatch):
    default_port, own_port = free_port(), free_port()
    monkeypatch.setattr(tcp_sockets, "DEFAULT_PORT", default_port)
    monkeypatch.setattr(listen_and_dial, "_INHERIT_S", 0.01)
    seeds = [f"127.0.0.1:{default_port}"]
    with Node(seeds, cluster="first") as first, Node([f"127.0.0.1:{own_port}"], cluster="second") as second:
        eventually(lambda: any(each["kind"] == "refused" for each in second.status()["condition_records"]))
        with pytest.raises(JoinRefused, match=f"listen='127.0.0.1:{own_port}'"):
            second.wait_ready(0.1)
        first.close()
        time.sleep(0.3)  # many chances to inherit
        with Node(seeds, cluster="first") as restarted:
            assert restarted.status()["address"] == seeds[0]
