"""Ports that a new user names in `peers=`."""

import pytest
import trio

from crdtcache import Node
from crdtcache.network.connecting import async_lookup, seed_lookup, tcp_sockets
from tests.ports import free_port


def test_the_first_of_three_local_nodes_is_ready():
    peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
    with Node(peers, listen=peers[0]) as first:
        assert first.wait_ready(20), "a seed on another host is given up only after 30 s"


def test_a_node_opens_the_port_at_which_its_peers_name_its_machine(monkeypatch):
    monkeypatch.setattr(tcp_sockets, "DEFAULT_PORT", free_port())
    monkeypatch.setattr(tcp_sockets, "is_own_host", lambda _: True)  # so that the test can stay on loopback
    peers = [f"127.0.0.1:{free_port()}"]
    with Node(peers) as named, Node(peers, listen=None) as other:
        named["key"] = 1
        assert other.wait_ready(60, min_peers=1)
        assert named.wait_replicated(timeout=60)
        assert other["key"] == 1


@pytest.mark.parametrize(("name", "is_own"), [("web1", True), ("web2", False), ("localhost", False)])
def test_a_seed_whose_name_resolves_to_loopback_is_this_machine(monkeypatch, name, is_own):
    hosts = {"web1": "127.0.1.1", "web2": "192.0.2.2", "localhost": "127.0.0.1"}
    monkeypatch.setattr(seed_lookup, "hosts_of", lambda name: [hosts[name]])
    seeds = seed_lookup.Seeds([f"{each}:7000" for each in hosts])
    trio.run(async_lookup.resolve, seeds)
    assert seeds.is_own_name(f"{hosts[name]}:7000") == is_own


def test_listening_at_such_a_name_is_warned_of(monkeypatch, caplog):
    monkeypatch.setattr(seed_lookup, "hosts_of", lambda _: ["127.0.0.1"])
    with Node(listen="web1:0"):
        assert "no other host can call it" in caplog.text
