"""The scripts of docs/backups.md, run as they are printed on the folder of a node that goes on writing."""

from __future__ import annotations

import itertools
import os
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from crdtcache import Node
from tests.pages import PAGES
from tests.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.name != "posix", reason="the scripts need a shell")]

COPY, RESTORE = re.findall(r"```sh\n(.*?)```", PAGES["docs/backups.md"], re.DOTALL)
COPIES = int(os.environ.get("BACKUP_COPIES", "8"))


def run(script, folder, backup) -> int:
    variables = {**os.environ, "CRDTCACHE_PATH": str(folder), "BACKUP": str(backup)}
    return subprocess.run(["sh", "-c", script], env=variables, timeout=60, check=False).returncode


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
