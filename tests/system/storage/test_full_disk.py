"""A real disk that is full, and then has room again: a small file system in memory."""

import logging
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.timeouts import TIMEOUTS
from tests.ports import free_port
from tests.waiting import eventually


@pytest.fixture
def small_disk(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Path]:
    """A folder with room for two megabytes, or for as many as the parameter says."""
    size = f"size={getattr(request, 'param', 2)}m"
    made = subprocess.run(["mount", "-t", "tmpfs", "-o", size, "none", tmp_path], check=False, capture_output=True)
    if made.returncode:
        pytest.skip(f"no file system can be mounted here: {made.stderr.decode().strip()}")
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def fill(path: Path) -> None:
    with path.open("wb") as file:
        while True:
            try:
                os.write(file.fileno(), bytes(4_096))
            except OSError:
                break


def test_a_full_disk_is_one_warning_and_one_condition_until_there_is_room(small_disk, monkeypatch, caplog):
    monkeypatch.setattr(TIMEOUTS, "log_retry_s", 0.05)
    monkeypatch.setattr(TIMEOUTS, "values_retry_s", 0.05)
    caplog.set_level(logging.INFO, "crdtcache")
    with Node(listen=None, path=small_disk / "cache", maxsize=300) as node:
        node["before"] = 1
        eventually(lambda: node.status()["disk"] == "saving")
        fill(small_disk / "other_program.log")
        for number in range(500):
            node[f"page {number}"] = f"{number}" * 1_000
        eventually(lambda: node.status()["disk"] == "failing")
        eventually(lambda: any(re.search("disk is full|No space left", text) for text in node.status()["conditions"]))
        assert len(node.status()["conditions"]) == 1
        assert node["page 499"] == "499" * 1_000
        assert len(node) == 300
        (small_disk / "other_program.log").unlink()
        eventually(lambda: not node.status()["conditions"])
        assert node.status()["disk"] == "saving"
        node["after"] = 1
    warnings = [record.message for record in caplog.records if record.levelno >= logging.WARNING]
    assert len(warnings) == 1, warnings
    with Node(listen=None, path=small_disk / "cache", maxsize=300) as node:
        assert node["page 499"] == "499" * 1_000
        assert node["after"] == 1


def test_a_node_starts_with_its_entries_while_the_disk_is_full(small_disk):
    with Node(listen=None, path=small_disk / "cache") as node:
        node["x"] = 1
    fill(small_disk / "other_program.log")
    with Node(listen=None, path=small_disk / "cache") as node:
        assert node["x"] == 1


def production(folder: Path) -> dict[str, str]:
    """The variables of a single host that saves in `folder`."""
    address = f"127.0.0.1:{free_port()}"
    url = f"crdtcache://:{os.urandom(20).hex()}@{address}/shop?preset=production&listen={address}&path={folder}"
    return {**os.environ, "CRDTCACHE_URL": url}


def output_of(variables: dict[str, str], *arguments: str) -> str:
    command = [sys.executable, "-B", *arguments]
    return subprocess.run(command, env=variables, stdout=subprocess.PIPE, text=True, timeout=90, check=True).stdout


@pytest.mark.slow
def test_a_new_worker_and_the_command_find_the_replica_in_a_full_tmpdir(small_disk, monkeypatch):
    with tempfile.TemporaryDirectory() as roomy:
        short = Path(roomy, "t")  # the folder of pytest is too long for a socket
        short.symlink_to(small_disk)
        monkeypatch.setattr(tempfile, "tempdir", str(short))
        variables = production(Path(roomy, "cache")) | {"TMPDIR": str(short), "TEMP": roomy}
        with Node.from_url(variables["CRDTCACHE_URL"]) as node:
            assert node.wait_ready(60)
            replica = node.status()["host"]["full_node"]
            fill(small_disk / "other_program.log")
            worker = "import crdtcache; print(crdtcache.connect().status()['host']['full_node'])"
            assert output_of(variables, "-c", worker).strip() == replica
            assert replica in output_of(variables, "-m", "crdtcache", "status", "--json")


@pytest.mark.slow
def test_the_first_worker_starts_a_replica_although_no_file_can_grow(tmp_path):
    with Node(listen=None, path=tmp_path, cluster="shop") as node:
        node["x"] = 7
    worker = (
        "import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0)); import crdtcache;"
        "cache = crdtcache.connect(); cache.wait_ready(60); print(cache.fetch('x'))"
    )
    assert output_of(production(tmp_path), "-c", worker) == "7\n"
    with Node(listen=None, path=tmp_path, cluster="shop") as node:
        assert node["x"] == 7


@pytest.mark.slow
def test_a_confirmed_log_out_on_a_full_disk_outlasts_a_kill_of_the_replica(small_disk):
    with Node.from_url(production(small_disk / "cache")["CRDTCACHE_URL"]) as node:
        assert node.wait_ready(60)
        node["session"] = "Ada"
        assert node.wait_replicated(to="region", timeout=30).ok
        replica = node.status()["host"]["full_node"]
        fill(small_disk / "other_program.log")
        node["page"] = os.urandom(100_000)
        del node["session"]
        assert node.wait_replicated(to="region", timeout=30).ok
        os.kill(int(replica.rpartition("-")[2]), signal.SIGKILL)
        eventually(lambda: any("had missed writes" in text for text in node.status()["conditions"]))
        assert node.fetch("session") is None


@pytest.mark.parametrize("small_disk", [60], indirect=True)
@pytest.mark.slow
def test_evicted_values_leave_room_for_the_entries(small_disk):
    with Node(listen=None, path=small_disk / "cache", max_bytes="1MB", durability="safe") as node:
        for number in range(200):
            node[f"page {number}"] = os.urandom(500_000)
        assert node.status()["conditions"] == []
        assert node.fetch("page 190") is not None


def fill_with_evicted_values(folder: Path, size: int) -> range:
    """12 MB of them, as an earlier process has left them."""
    keys = range(12_000_000 // size)
    with Node(listen=None, path=folder, maxsize=1) as node:
        node.update(dict.fromkeys(keys, bytes(size)))
    return keys


@pytest.mark.parametrize("small_disk", [16], indirect=True)
@pytest.mark.parametrize("case", ["small", "large", "max_disk_bytes=0", "no byte is free"])
def test_evicted_values_give_their_room_back_when_the_entries_grow(small_disk, case):
    folder = small_disk / "cache"
    fill_with_evicted_values(folder, 100_000 if case == "large" else 8_000)
    settings = {"maxsize": 20, "max_disk_bytes": 0 if case == "max_disk_bytes=0" else "1GB"}
    new = {f"new {number}": bytes(250_000) for number in range(20)}
    with Node(listen=None, path=folder, durability="safe", **settings) as node:
        eventually(lambda: len(node) == 20 or case == "max_disk_bytes=0")  # the memory is filled from the disk
        node.get_many(list(node))  # or these unread values would keep their share of the memory
        if case == "no byte is free":
            node["first"] = 1
            fill(small_disk / "other_program.log")
        node.update(new)  # it raises NotSaved if the disk is full even for a moment
    with Node(listen=None, path=folder, **settings) as node:
        assert {key: node.get(key) for key in new} == new


@pytest.mark.parametrize("small_disk", [16], indirect=True)
def test_only_the_oldest_evicted_values_give_way(small_disk):
    keys = fill_with_evicted_values(small_disk / "cache", 8_000)
    with Node(listen=None, path=small_disk / "cache", durability="safe", maxsize=20) as node:
        node.update({f"new {number}": bytes(350_000) for number in range(20)})
        assert node.status()["conditions"] == []
        kept = [node.fetch(key) is not None for key in keys]
    assert kept == sorted(kept)
    assert 0.3 < sum(kept) / len(kept) < 0.9


def test_evicted_values_that_still_wait_do_not_crowd_the_entries_out_of_their_own_file(small_disk, monkeypatch):
    """They filled the journal, which could then never be copied into the file."""
    monkeypatch.setattr(TIMEOUTS, "log_save_s", 60.0)
    with Node(listen=None, path=small_disk / "cache", maxsize=100, durability="safe") as node:
        for turn in range(2):
            node.update({f"page {turn} {number}": bytes(3_000) for number in range(600)})
        assert node.status()["disk"] == "saving"
    with Node(listen=None, path=small_disk / "cache", maxsize=100) as node:
        assert node["page 1 599"] == bytes(3_000)
