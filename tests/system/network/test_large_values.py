"""Large values between real nodes in two regions, over a network with a delay that is also cut."""

import os
import secrets
import time
from typing import Any

import pytest

from crdtcache import Node, Tuning
from crdtcache.process.wait import wait_until
from crdtcache.testing import LocalCluster
from tests.ports import free_port


@pytest.mark.slow
def test_values_of_any_size_reach_all_nodes_of_two_regions() -> None:
    page, film = os.urandom(400_000), os.urandom(8_000_000)
    with LocalCluster(4, regions=["eu", "us"]) as cluster:
        cluster.latency(0.01, "eu", "us")
        cluster[0]["page"], cluster[0]["film"] = page, film
        cluster[0]["small"] = 1
        for key, value in {"film": film, "page": page, "small": 1}.items():
            assert all(
                wait_until(lambda node=node, key=key, value=value: node.get(key) == value, 60) for node in cluster
            )


def test_a_value_arrives_whole_although_its_link_is_cut_twice() -> None:
    film = os.urandom(8_000_000)
    with LocalCluster(2, regions=["eu", "us"]) as cluster:
        eu, us = cluster
        us["film"] = "before"
        assert cluster.converged()
        cluster.latency(0.01)
        eu["film"] = film
        for before_the_cut in (30, 120):
            assert wait_until(lambda most=before_the_cut: eu.stats()["parts_sent"] > most, 30)
            cluster.cut("eu", "us")
            assert us.get("film") in ("before", None, film)  # the former value is visible for a second
            cluster.heal()
        assert wait_until(lambda: us.get("film") == film, 60)
        assert us["film"] == film


@pytest.mark.long
@pytest.mark.slow
def test_small_values_arrive_at_once_while_nodes_with_other_limits_take_over() -> None:
    """A rolling deploy from small limits to large ones, and back. All nodes write small keys and pages of 400 KB."""
    small = {"tuning": Tuning(inline_bytes=8_192), "max_value_bytes": 500_000}
    large = {"tuning": Tuning(inline_bytes=60_000), "max_value_bytes": 64_000_000}
    page, cluster, slowest = "x" * 400_000, f"limits-{secrets.token_hex(4)}", 0.0
    addresses = [f"127.0.0.1:{port}" for port in (free_port(), free_port(), free_port())]

    def start(number: int, limits: dict[str, Any]) -> Node:
        return Node(addresses, listen=addresses[number], name=str(number), cluster=cluster, **limits).start()

    def write(nodes: list[Node]) -> float:
        """The longest time that a small key of one node took to all others."""
        began = time.monotonic()
        for number, node in enumerate(nodes):
            node[f"page {number}"] = page
            node[f"small {number}"] = began
        seen = [(node, f"small {number}") for node in nodes for number in range(len(nodes))]
        assert wait_until(lambda: all(node.get(key) == began for node, key in seen), 20)
        return time.monotonic() - began

    nodes = [start(number, small) for number in range(3)]
    try:
        assert all(node.wait_ready(10, min_peers=2) for node in nodes)
        for limits in (large, small):
            for number in range(3):
                nodes[number].close()
                others = [node for node in nodes if node is not nodes[number]]
                slowest = max(slowest, *[write(others) for _ in range(5)])
                nodes[number] = start(number, limits)
                assert nodes[number].wait_ready(10, min_peers=2)
                slowest = max(slowest, *[write(nodes) for _ in range(5)])
        assert wait_until(lambda: all(node.get("page 0") == page for node in nodes), 20)
    finally:
        for node in nodes:
            node.close()
    assert slowest < 5, f"a small key was on its way for {slowest:.1f} s"
