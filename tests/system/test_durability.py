"""Processes that are killed while they write: with `durability="safe"`, no write is lost that was acknowledged."""

import os
import random
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from crdtcache import Node

_WRITER = """
import itertools, sys
from crdtcache import Node
with Node(listen=None, path=sys.argv[1], durability=sys.argv[2]) as node:
    first = node.get("last", -1) + 1
    print(first, flush=True)
    for n in itertools.count(first):
        node.set_many({"last": n, n % 1_000: n})
        print(n, flush=True)
"""


def killed(folder: Path, durability: str, after_s: float) -> tuple[int, int]:
    """The first and the last number that a process has written before it was killed."""
    with subprocess.Popen([sys.executable, "-c", _WRITER, folder, durability], stdout=subprocess.PIPE, text=True) as it:
        assert it.stdout is not None
        first = int(it.stdout.readline())
        time.sleep(after_s)
        it.send_signal(signal.SIGKILL)
        said = it.stdout.read().rpartition("\n")[0].split()  # the last line may be cut off
        return first, int(said[-1]) if said else first - 1


@pytest.mark.slow
def test_no_acknowledged_write_is_lost(tmp_path):
    rng = random.Random(1)
    last = -1
    for _ in range(int(os.environ.get("KILLS", "4"))):
        first, said = killed(tmp_path, "safe", rng.uniform(0, 0.3))
        assert first > last, "the process before had said so"
        last = max(last, said)
    with Node(listen=None, path=tmp_path) as node:
        found = node["last"]
        assert found >= last
        assert all(node[n % 1_000] == n for n in range(max(0, found - 999), found + 1))
        assert node.status()["conditions"] == []


_PACED = """
import itertools, sys, time
from crdtcache import Node
with Node(listen=None, path=sys.argv[1]) as node:
    for n in itertools.count(1):
        node["last"] = n
        print(n, flush=True)
        time.sleep(0.01)
"""


@pytest.mark.slow
def test_a_fast_node_loses_the_last_second_at_most(tmp_path):
    """The process writes up to 100 times a second. So it may lose 100 writes."""
    for number in range(int(os.environ.get("KILLS", "2"))):
        with subprocess.Popen([sys.executable, "-c", _PACED, tmp_path / f"{number}"], stdout=subprocess.PIPE) as it:
            assert it.stdout is not None
            said = [int(it.stdout.readline()) for _ in range(170 + 30 * number)][-1]
            it.kill()
        with Node(listen=None, path=tmp_path / f"{number}") as node:
            assert node["last"] >= said - 100


_SAFE = """
import sys
from concurrent.futures import ThreadPoolExecutor
from crdtcache import Node
with Node(listen=None, path=sys.argv[1], durability="safe") as node:
    threads, writes = int(sys.argv[2]), int(sys.argv[3])
    def write(thread):
        for n in range(writes):
            node[thread, n] = n
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(write, range(threads)))
"""


def synced(folder: Path, threads: int, writes: int) -> int:
    """How often a process has waited for its disk (`fsync`) until each of `threads` had made so many safe `writes`."""
    command = ["strace", "-f", "--seccomp-bpf", "-qq", "-e", "trace=fsync,fdatasync", "-o", folder / "calls"]
    child = [sys.executable, "-c", _SAFE, folder / "cache", str(threads), str(writes)]
    if shutil.which("strace") is None or subprocess.run([*command, "true"], check=False).returncode:
        pytest.skip("there is no strace, or it may not watch processes here")
    subprocess.run([*command, *child], check=True)
    return len([line for line in (folder / "calls").read_text().splitlines() if "sync(" in line])


@pytest.mark.slow
def test_threads_that_write_together_share_the_waits_for_the_disk(tmp_path):
    (tmp_path / "one").mkdir()
    (tmp_path / "many").mkdir()
    assert synced(tmp_path / "one", threads=1, writes=20) >= 20
    assert synced(tmp_path / "many", threads=16, writes=20) < 16 * 20 / 2
