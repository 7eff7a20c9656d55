"""`crdtcache backup` and `restore`: on nodes that go on writing, on several clusters, and on copies that went wrong."""

import itertools
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.cli.commands import main
from crdtcache.storage.backup import files
from tests.pages import examples
from tests.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.name != "posix", reason="the scripts need a shell")]

COPY, RESTORE = "backup", "restore"
COPIES = int(os.environ.get("BACKUP_COPIES", "8"))
SESSIONS = {f"session:{number}": bytes([number]) * size for number, size in enumerate([100, 50_000] * 4)}


@pytest.fixture(autouse=True)
def alone(monkeypatch):
    """The commands of a test see no other nodes of this host."""
    monkeypatch.setattr(tempfile, "tempdir", tempfile.mkdtemp())


@pytest.fixture
def saved(tmp_path):
    """A folder with two clusters, the second one in a subfolder and with evicted values."""
    with node_in(tmp_path / "live") as pages:
        pages["page"] = "home" * 10
    with node_in(tmp_path / "live/cluster-sessions", cluster="sessions", maxsize=2) as sessions:
        sessions.set_many(SESSIONS)
    return tmp_path / "live"


def run(command, folder, backup) -> int:
    return main([command, str(backup), "--path", str(folder)])


def assert_restored(folder):
    with node_in(folder) as pages, node_in(folder / "cluster-sessions", cluster="sessions", maxsize=2) as sessions:
        assert dict(pages) == {"page": "home" * 10}
        assert {key: sessions.fetch(key) for key in SESSIONS} == SESSIONS


def node_in(folder, listen=None, **more) -> Node:
    return Node(path=folder, listen=listen, control=False, durability="safe", **more)


def test_each_copy_of_a_busy_folder_is_the_state_of_one_moment(tmp_path):
    done, keys = threading.Event(), range(50)

    def write():
        for number in itertools.count(len(keys)):
            live[number % len(keys)] = [number, os.urandom(40_000)]
            if done.wait(0.002):
                return

    with node_in(tmp_path / "live") as live, ThreadPoolExecutor(1) as pool:
        live.set_many({key: [key] for key in keys})
        writing = pool.submit(write)
        try:
            for copy in range(COPIES):
                saved = max(live[key][0] for key in keys) - 1
                assert run(COPY, tmp_path / "live", tmp_path / f"backup{copy}") == 0
                assert run(RESTORE, tmp_path / f"new{copy}", tmp_path / f"backup{copy}") == 0
                with node_in(tmp_path / f"new{copy}") as restored:
                    numbers = sorted(restored[key][0] for key in keys)
                    assert numbers == [numbers[0] + key for key in keys]
                    assert numbers[-1] >= saved
                    assert restored.status()["conditions"] == []
        finally:
            done.set()
        writing.result()


def test_a_later_delete_holds_beside_a_peer_and_is_undone_without_one(tmp_path):
    with node_in(tmp_path / "live", "127.0.0.1:0") as live:
        live.set_many({"session": "Ada", "price": 1, "earlier": 1})
        del live["earlier"]
        assert run(COPY, tmp_path / "live", tmp_path / "backup") == 0
        del live["session"]
        live["price"] = 2
        assert [run(RESTORE, tmp_path / name, tmp_path / "backup") for name in ("joins", "alone", "live")] == [0, 0, 1]
        with node_in(tmp_path / "joins", peers=[live.status()["address"]]) as joins:
            assert joins.wait_ready(30)
            assert dict(joins) == dict(live) == {"price": 2}
    with node_in(tmp_path / "alone") as alone:
        assert dict(alone) == {"session": "Ada", "price": 1}


def test_evicted_values_are_restored(tmp_path):
    values, copies = {key: os.urandom(size) for key, size in enumerate([100, 50_000] * 10)}, itertools.count()

    def is_restored():  # evicted values reach the disk in the background
        backup, folder = (tmp_path / str(next(copies)) for _ in range(2))
        assert run(COPY, tmp_path / "live", backup) == run(RESTORE, folder, backup) == 0
        with node_in(folder, maxsize=5) as restored:
            return {key: restored.fetch(key) for key in values} == values

    with node_in(tmp_path / "live", maxsize=5) as live:
        live.set_many(values)
        eventually(is_restored)


def test_no_evicted_value_is_lost_while_the_node_goes_on_evicting(tmp_path):
    values, done = {f"kept:{number}": os.urandom(10_000) for number in range(250)}, threading.Event()
    with node_in(tmp_path / "live", maxsize=20) as live:
        live.set_many(values)

    def write():
        for number in itertools.count():
            live.set_many({(number % 20, each): os.urandom(500) for each in range(10)})
            if done.wait(0.02):
                return

    with node_in(tmp_path / "live", maxsize=20) as live, ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        try:
            statuses = [run(COPY, tmp_path / "live", tmp_path / f"backup{copy}") for copy in range(2)]
        finally:
            done.set()
        writing.result()
    assert statuses == [0, 0]
    assert run(RESTORE, tmp_path / "new", tmp_path / "backup1") == 0
    with node_in(tmp_path / "new", maxsize=20) as restored:
        assert {key: restored.fetch(key) for key in values} == values


def test_the_commands_of_the_manual_restore_all_clusters_into_an_empty_volume(saved, tmp_path):
    backup, restore = [script for script in examples("docs/memory.md", "sh") if "$BACKUP" in script]
    (tmp_path / "volume/lost+found").mkdir(parents=True)
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    for script, folder in (backup, saved), (restore, tmp_path / "volume"):
        url = f"crdtcache://localhost/shop?preset=production&path={folder}"
        variables = {**os.environ, "PATH": path, "CRDTCACHE_URL": url, "BACKUP": str(tmp_path / "a backup")}
        subprocess.run(["sh", "-c", script], env=variables, timeout=60, check=True)
    assert not any(file.stat().st_mode & 0o077 for file in (tmp_path / "a backup").rglob("*"))
    assert_restored(tmp_path / "volume")


def test_a_plain_copy_of_a_folder_is_restored(saved, tmp_path):
    assert run(RESTORE, tmp_path / "new", saved) == 0
    assert_restored(tmp_path / "new")


def flip_a_bit(file):
    data = bytearray(file.read_bytes())
    data[data.index(b"homehome") + 9] ^= 1
    file.write_bytes(data)


@pytest.mark.parametrize(
    ("harm", "cause"),
    [
        (lambda backup: flip_a_bit(backup / "cache.db"), "cache.db differs from its checksum"),
        (lambda backup: shutil.rmtree(backup / "cluster-sessions"), "is incomplete"),
        (lambda backup: (backup / ".unfinished").mkdir(), "was not finished"),
        (shutil.rmtree, "No such file"),
    ],
)
def test_a_backup_that_came_to_harm_is_refused(saved, tmp_path, capsys, harm, cause):
    assert run(COPY, saved, tmp_path / "backup") == 0
    harm(tmp_path / "backup")
    assert run(RESTORE, tmp_path / "new", tmp_path / "backup") == 1
    assert cause in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("days", [["monday"], ["monday", "tuesday"], ["var/backups/monday"]])
def test_a_folder_of_backups_is_no_backup(saved, tmp_path, capsys, days):
    for day in days:
        assert run(COPY, saved, tmp_path / "backups" / day) == 0
    assert run(RESTORE, tmp_path / "new", tmp_path / "backups") == 2
    assert f"such as {tmp_path / 'backups' / days[-1]}\n" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("harm", [flip_a_bit, lambda file: file.write_text("no database"), lambda f: f.write_text("")])
def test_a_damaged_folder_gives_no_backup(saved, tmp_path, capsys, harm):
    harm(saved / "cache.db")
    assert run(COPY, saved, tmp_path / "backup") == 1
    assert "cache.db cannot be used" in capsys.readouterr().err
    assert not (tmp_path / "backup").exists()


def test_wrong_folders_change_nothing(saved, tmp_path, monkeypatch):
    monkeypatch.delenv("CRDTCACHE_PATH", raising=False)
    (tmp_path / "empty").mkdir()
    assert run(COPY, saved, tmp_path / "backup") == 0
    before = sorted(tmp_path.rglob("*"))
    assert run(COPY, saved, tmp_path / "backup") == run(RESTORE, saved, tmp_path / "backup") == 1
    assert run(COPY, tmp_path / "empty", tmp_path / "other") == 1
    assert run(COPY, saved, saved / "backup") == run(COPY, saved, "") == main([COPY, str(tmp_path / "other")]) == 2
    assert sorted(tmp_path.rglob("*")) == before


def test_a_full_disk_leaves_no_half_backup(saved, tmp_path, monkeypatch):
    def fill(*_):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(files.ValueLog, "append", fill)
    assert run(COPY, saved, tmp_path / "backup") == 1
    assert not (tmp_path / "backup").exists()


def test_a_running_cluster_that_saves_elsewhere_is_named(saved, tmp_path, capsys):
    with Node(listen=None, path=saved), Node(listen=None, cluster="carts"):
        assert run(COPY, saved, tmp_path / "backup") == 0
    assert capsys.readouterr().err == f"not in this backup: cluster 'carts', which does not save below {saved}\n"
