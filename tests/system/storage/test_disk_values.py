"""Evicted values on disk, beside peers and slow threads."""

import os
import time

from crdtcache import Node, Tuning
from crdtcache.timeouts import TIMEOUTS
from tests.unit.storage.test_disk_values import (
    _COUNT,
    _SMALL,
    _quick,  # noqa: F401 - a fixture
    filled,
)
from tests.waiting import eventually


def test_a_node_of_another_cluster_deletes_no_evicted_values(tmp_path, monkeypatch):
    """It found none of their keys in its own map, so it took all of them for outdated."""
    monkeypatch.setattr(TIMEOUTS, "erase_s", 0.1)
    filled(tmp_path).close()
    with Node(path=tmp_path, cluster="admin", **_SMALL) as other:
        assert other.status()["disk"] == "failing"
        time.sleep(0.2)
    with Node(path=tmp_path, **_SMALL) as node:
        assert [node.fetch(f"key {number}") for number in range(_COUNT)] == [f"value {n}" for n in range(_COUNT)]


def test_values_that_memory_has_no_room_for_are_kept_while_the_entries_are_loaded(tmp_path, monkeypatch):
    with Node(listen=None, path=tmp_path) as node:
        node.update({f"key {number}": f"value {number}" for number in range(_COUNT)})
    monkeypatch.setattr("crdtcache.storage.evicted_values._WAITING_BYTES", 5_000)
    # The queue takes 43 of these values. The reads below evict all that are in memory, and may outrun the disk.
    with Node(path=tmp_path, tuning=Tuning(step_entries=16), **_SMALL | {"maxsize": 16}) as node:
        assert [node.fetch(f"key {number}") for number in range(_COUNT)] == [f"value {n}" for n in range(_COUNT)]


def test_other_nodes_are_asked_for_what_the_disk_does_not_have(tmp_path):
    tuning = Tuning(redial_ms=100)
    with Node(listen="127.0.0.1:0") as large:
        large.update({f"key {number}": number for number in range(_COUNT)})
        peer = large.status()["address"]
        with Node(peer, listen="127.0.0.1:0", maxsize=50, path=tmp_path, tuning=tuning) as small:
            assert small.wait_ready(30)
            eventually((tmp_path / "values").exists)
        for file in tmp_path.glob("values/*"):
            file.write_bytes(b"damaged" * 1_000)
        with Node(peer, listen="127.0.0.1:0", maxsize=50, path=tmp_path, tuning=tuning) as small:
            assert small.wait_ready(30)
            assert [small.fetch(f"key {number}") for number in range(_COUNT)] == list(range(_COUNT))


def test_another_node_gets_a_value_that_is_only_on_disk_here(tmp_path):
    large = os.urandom(300_000)
    with Node(listen="127.0.0.1:0", maxsize=50, path=tmp_path) as old:
        old["large"] = large
        old.update({f"key {number}": number for number in range(_COUNT)})
        assert old.peek("key 0") is None
        with Node(old.status()["address"], listen="127.0.0.1:0", maxsize=1_000) as new:
            assert new.wait_ready(30)
            assert [new.fetch(f"key {number}") for number in range(_COUNT)] == list(range(_COUNT))
            assert new.fetch("large") == large


def test_a_node_that_leaves_a_cluster_warns_of_the_values_on_its_disk(tmp_path, caplog):
    filled(tmp_path / "lone").close()
    assert "evicted values" not in caplog.text
    with (
        filled(tmp_path / "old", listen="127.0.0.1:0") as old,
        Node(peers=[old.status()["address"]], **_SMALL) as new,
    ):
        assert new.wait_ready(60)
        old.close()
    assert f"closing with up to 250 evicted values only in {tmp_path / 'old'}" in caplog.text


def test_a_value_that_is_evicted_again_before_its_caller_wakes_is_fetched_again(tmp_path, monkeypatch):
    large, peek, floods = bytes(100_000), Node.peek, [dict.fromkeys(range(50), "again")]

    def peek_after_other_threads(node, *arguments):
        node.update(floods.pop() if floods else {})
        return peek(node, *arguments)

    with Node(listen=None, path=tmp_path, maxsize=10) as node:
        node.update({"key": large, **dict.fromkeys(range(50), "first")})
        monkeypatch.setattr(Node, "peek", peek_after_other_threads)
        assert node.fetch("key", timeout=60) == large
    assert not floods
