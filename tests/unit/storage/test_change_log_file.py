"""Deleted values leave the files, also across restarts."""

from __future__ import annotations

import time
from types import SimpleNamespace

from crdtcache import Node
from crdtcache.storage import change_log_file

SECRET = "the token of Ada"


def is_on_disk(folder):
    return any(SECRET.encode() in path.read_bytes() for path in folder.rglob("*") if path.is_file())


def node_at(folder, **settings):
    return Node(listen=None, control=False, path=folder, **settings)


def test_a_deleted_value_goes_although_no_process_lives_for_an_hour(tmp_path, monkeypatch):
    with node_at(tmp_path, durability="safe") as node:
        node["kept"] = 1
        node["token"] = SECRET
        del node["token"]
    for later_s, stays in (2_000, True), (4_000, False):
        monkeypatch.setattr(change_log_file, "time", SimpleNamespace(time=lambda by=later_s: time.time() + by))
        with node_at(tmp_path) as node:
            assert node["kept"] == 1
        assert is_on_disk(tmp_path) is stays


def test_a_limit_of_zero_removes_the_evicted_values_and_no_other_file(tmp_path):
    stray = tmp_path / "evicted" / "notes-of-bob.txt"
    stray.parent.mkdir()
    stray.touch()
    with node_at(tmp_path, maxsize=1) as node:
        node.update(a="evicted", b="here")
        assert node.fetch("a") == "evicted"
    assert (tmp_path / "evicted.db").exists()
    with node_at(tmp_path, max_disk_bytes=0):
        assert not (tmp_path / "evicted.db").exists()
    assert stray.exists()
