"""Deleted values leave the files, also across restarts."""

import time
from types import SimpleNamespace

import pytest

from crdtcache import Node
from crdtcache.storage.change_log import change_log_file
from crdtcache.storage.value_log import value_cleaner
from tests.waiting import eventually

SECRET = "the token of Ada"


def is_on_disk(folder):
    return any(SECRET.encode() in path.read_bytes() for path in folder.rglob("*") if path.is_file())


def node_at(folder, **settings):
    return Node(listen=None, control=False, path=folder, **settings)


@pytest.mark.parametrize("repeats", [1, 100])
def test_a_deleted_value_goes_although_no_process_lives_for_an_hour(tmp_path, monkeypatch, repeats):
    with node_at(tmp_path, durability="safe") as node:
        node["kept"] = "kept" * repeats
        node["token"] = SECRET * repeats
        del node["token"]
    for later_s, stays in (2_000, True), (4_000, False):
        for module in (change_log_file, value_cleaner):
            monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda by=later_s: time.time() + by))
        with node_at(tmp_path) as node:
            assert node["kept"] == "kept" * repeats
        assert is_on_disk(tmp_path) is stays


def test_a_limit_of_zero_removes_the_evicted_values_and_no_other_file(tmp_path):
    stray = tmp_path / "values" / "notes-of-bob.txt"
    stray.parent.mkdir()
    stray.touch()
    with node_at(tmp_path, maxsize=1) as node:
        node.update(a="evicted", b="here" * 100)
        assert node.fetch("a") == "evicted"
        assert node.fetch("b")
    assert len(list(stray.parent.iterdir())) == 2
    for _ in range(2):
        with node_at(tmp_path, maxsize=1, max_disk_bytes=0) as node:
            eventually(lambda: list(stray.parent.iterdir()) == [stray])
            assert dict(node) == {"b": "here" * 100}
    assert stray.exists()
