"""Nothing is lost when processes restart: real nodes with a `path=`, as a service would use them."""

import asyncio
import time
from pathlib import Path

import pytest
import trio

from crdtcache import ConfigError, Node, Tuning

_QUICK = Tuning(context_ms=100, redial_ms=100, redial_slow_ms=100, compare_ms=1_000)


def cluster(tmp_path: Path, *names: str) -> list[Node]:
    """Nodes that keep their entries in folders of their own, connected."""
    nodes: list[Node] = []
    for name in names:
        peers = [node.status()["address"] for node in nodes]
        nodes.append(Node(peers, name=name, listen="127.0.0.1:0", path=tmp_path / name, tuning=_QUICK).start())
    assert all(node.wait_ready(30, min_peers=len(names) - 1) for node in nodes)
    return nodes


def close(nodes: list[Node]) -> None:
    for node in nodes:
        node.close()


def test_all_nodes_restart_at_once_and_deleted_keys_stay_deleted(tmp_path):
    nodes = cluster(tmp_path, "a", "b", "c")
    nodes[0].update({n: [n] for n in range(500)})
    assert nodes[0].wait_replicated(to="all", timeout=30).ok
    close(nodes[2:])  # it misses the deletes
    nodes[1].delete_many(range(100))
    assert nodes[1].wait_replicated(to="one", timeout=30).ok
    close(nodes[:2])
    nodes = cluster(tmp_path, "a", "b", "c")
    end = time.monotonic() + 30
    while len({node.digest() for node in nodes}) > 1:
        assert time.monotonic() < end
        time.sleep(0.01)
    assert [dict(node) for node in nodes] == [{n: [n] for n in range(100, 500)}] * 3
    close(nodes)


def test_a_node_without_peers_keeps_its_entries(tmp_path):
    with Node(listen=None, path=tmp_path) as node:
        node.set("session", {"user": 42}, ttl="1h")
        node.namespace("page")["home"] = "<html>"
        node.incr("hits", 3)
    with Node(listen=None, path=tmp_path) as node:
        assert node["session"] == {"user": 42}
        assert 3_500 < node.ttl("session") <= 3_600
        assert node["page:home"] == "<html>"
        assert node.incr("hits") == 4
        node.close()
        node["session"] = "still a cache"
        node.start()
        assert node["session"] == "still a cache"
    with Node(listen=None, path=tmp_path) as node:
        assert node["session"] == "still a cache"


def test_status_names_the_folder_and_the_process_that_saves_in_it(tmp_path):
    with Node(listen=None, path=tmp_path) as first, Node(listen=None, path=tmp_path) as second:
        assert first.status()["settings"]["path"] == str(tmp_path)
        assert first.status()["disk"] == "saving"
        assert second.status()["disk"] == "standby"
        assert first.status()["conditions"] == second.status()["conditions"] == []


def test_a_safe_node_saves_each_change_in_threads_and_loops(tmp_path):
    async def write() -> None:
        await node.aset("loop", 1, ttl="1h")

    with Node(listen=None, path=tmp_path, durability="safe") as node:
        node["thread"] = 1
        asyncio.run(write())
        trio.run(write)
        del node["thread"]
        assert node._assembly.roles.replica.map.journal.unsaved == {}


def test_a_safe_node_needs_a_path():
    with pytest.raises(ConfigError, match="needs a path="):
        Node(durability="safe")


def test_a_node_that_closes_leaves_its_entries_to_one_that_has_just_started():
    with Node(listen="127.0.0.1:0") as old:
        old.update(dict.fromkeys(range(20_000), "x" * 100))
        new = Node(old.status()["address"], listen="127.0.0.1:0").start()
        assert new.wait_ready(30, coverage=0)
    assert len(new) == 20_000
    new.close()


def test_a_relative_path_stays_where_it_was_if_the_process_changes_its_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    node = Node(listen=None, path="shop-cache")
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    with node:
        node["a"] = 1
    with Node(listen=None, path=tmp_path / "shop-cache") as again:
        assert again["a"] == 1


def test_a_path_in_the_home_of_the_user_as_a_container_file_has_it(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    with Node(listen=None, path="~/shop-cache") as node:
        node["a"] = 1
    assert [folder.name for folder in tmp_path.iterdir()] == ["home"]
    assert (tmp_path / "home" / "shop-cache").is_dir()
