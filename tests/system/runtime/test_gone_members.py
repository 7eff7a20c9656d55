"""When `partition_ttl` begins and ends for real processes: a start from the disk, a kill, a successor, `forget`."""

import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from crdtcache import Node
from crdtcache.cli.commands import main
from crdtcache.config.security import new_secret
from crdtcache.network.connecting import seed_lookup
from tests.ports import free_port
from tests.unit.cache.test_partition_ttl import applies
from tests.waiting import LIMIT_S, eventually


def test_a_node_that_starts_alone_serves_no_old_value_from_its_disk(tmp_path):
    with Node(listen="127.0.0.1:0", path=tmp_path) as node:
        node["role:ada"] = "admin"
    seed = f"127.0.0.2:{free_port()}"  # for a seed on localhost, it would not wait, but found a cluster
    with Node(seed, listen="127.0.0.1:0", path=tmp_path) as node:
        roles = node.namespace("role", partition_ttl="1ms")
        assert (node.fetch("role:ada"), roles.fetch("ada")) == ("admin", None)
        with Node(listen=seed):
            eventually(lambda: roles.get("ada") == "admin")


@pytest.mark.sampled
@pytest.mark.parametrize("remedy", ["same port", "same host", "forget", "forget its host", "forget at a follower"])
def test_a_killed_member_counts_until_it_is_replaced_or_declared_gone(remedy, capsys):
    by_host = remedy == "forget its host"
    seed = f"127.0.0.1:{free_port()}"
    address = f"127.0.0.{2 if by_host else 1}:{free_port()}"
    with ExitStack() as stack:
        nodes = [Node(listen=seed), Node(seed, listen="127.0.0.1:0"), Node(seed, follow=True)]
        for node in nodes:
            assert stack.enter_context(node).wait_ready(LIMIT_S)
            node.namespace("role", partition_ttl=1)
        code = f"from crdtcache import Node; n = Node({seed!r}, listen={address!r}, name='victim').start(); input()"
        victim = stack.enter_context(subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE))
        stack.callback(victim.kill)
        eventually(lambda: all(any(p.name == "victim" and p.connected for p in node.peers) for node in nodes))
        asked = ["--node", nodes[2 if "follower" in remedy else 0].name]
        forget = ["forget", "127.0.0.2" if by_host else "victim", *asked]
        assert main(forget) != 0
        assert "not the name or address of an unreachable member" in capsys.readouterr().err
        victim.kill()
        victim.wait()
        eventually(lambda: all(map(applies, nodes)))
        if remedy.startswith("forget"):
            assert main(["forget", "vic", *asked]) != 0
            assert "unreachable now: victim" in capsys.readouterr().err
            assert main(forget) == 0
        else:
            stack.enter_context(Node(seed, listen=address if remedy == "same port" else "127.0.0.1:0"))
        eventually(lambda: not any(map(applies, nodes)))


@pytest.fixture
def dns(monkeypatch):
    """The IP address of each name that resolves."""
    records = {"eu1": "127.0.0.2", "eu2": "127.0.0.3", "ap1": "127.0.0.4"}

    def hosts_of(name):
        if name not in records:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [records[name]]

    monkeypatch.setattr(seed_lookup, "hosts_of", hosts_of)
    return records


@pytest.mark.slow
@pytest.mark.parametrize("name", ["ap1", "ap"])
def test_a_host_is_forgotten_by_its_name_in_the_url_or_by_its_region(dns, name):
    port = free_port()
    seeds = [f"eu1:{port}", f"ap1:{port}"]
    secret = new_secret()
    far = {"listen": f"127.0.0.4:{port}", "region": "ap", "secret": secret}
    code = f"from crdtcache import Node; node = Node(**{far}).start(); input()"
    with ExitStack() as stack:
        victim = stack.enter_context(subprocess.Popen([sys.executable, "-c", code], stdin=subprocess.PIPE))
        stack.callback(victim.kill)
        node = stack.enter_context(Node(seeds, listen=f"127.0.0.2:{port}", region="eu", secret=secret))
        assert node.wait_ready(LIMIT_S, min_peers=1)
        node.namespace("role", partition_ttl=1)
        for running in (name, "eu1", "eu"):
            assert main(["forget", running, "--node", node.name]) != 0
        del dns["ap1"]
        victim.kill()
        eventually(lambda: applies(node) and any("no address for ap1" in text for text in node.status()["conditions"]))
        eventually(lambda: all(peer.standing != "alive" for peer in node.peers))
        assert main(["forget", name, "--node", node.name]) == 0
        eventually(lambda: not applies(node))


@pytest.mark.slow
def test_forgetting_a_name_that_never_resolved_lets_all_hosts_become_ready(dns):
    port = free_port()
    settings = {
        "peers": [f"{name}:{port}" for name in ("eu1", "eu2", "eu9")],
        "secret": new_secret(),
        "join_timeout": "1d",
    }
    with ExitStack() as stack:
        nodes = [stack.enter_context(Node(listen=f"{dns[name]}:{port}", **settings)) for name in ("eu1", "eu2")]
        eventually(lambda: any(f"answer from eu9:{port}" in text for text in nodes[0].status()["conditions"]))
        assert main(["forget", "eu9", "--node", nodes[0].name]) == 0
        eventually(lambda: all(node.status()["ready"] and not node.status()["conditions"] for node in nodes))


def test_hosts_that_form_a_cluster_together_report_no_partition():
    seeds = [f"127.0.0.{host}:{free_port()}" for host in (2, 3)]
    with Node(seeds, listen=seeds[0]) as first, Node(seeds, listen=seeds[1]) as second:
        nodes = first, second
        eventually(lambda: all(any(peer.connected for peer in node.peers) for node in nodes))
        for node in nodes:
            node.namespace("role", partition_ttl=1)
        seen = []

        def are_ready():
            seen.extend(map(applies, nodes))
            return all(node.status()["ready"] for node in nodes)

        eventually(are_ready)
        assert not any(seen)


def test_a_follower_knows_of_no_partition_once_it_is_ready():
    seed = f"127.0.0.2:{free_port()}"
    with Node(seed, listen=seed), Node(seed, follow=True) as follower:
        roles = follower.namespace("role", ttl="1d", partition_ttl="1h")
        assert follower.wait_ready(LIMIT_S)
        roles["ada"] = "admin"
        assert roles.ttl("ada") > 3_600
