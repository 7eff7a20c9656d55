"""The cost of followers: memory of many workers, a miss, an idle one under writes, and a forked job.

    python -m tests.bench.host                               48 workers, 1,000,000 keys of 1 KB: two minutes, 3 GB
    python -m tests.bench.host --workers 8 --keys 100000

The workers are forked from a process that has imported everything, as `gunicorn --preload` does it. Each reads keys
until it holds as much as it may. Lookups, hits, and GET of redis-py take turns in one worker. Needs redis-server.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Any

from crdtcache import Node
from tests.bench.servers import client, redis_server

VALUE_BYTES = 1_000
READ = 6_000  # keys that each worker reads: as many as it can hold
ASKED, REDIS = "a lookup that asks the replica", "GET by redis-py"
ROUNDS = 40
CALLS = 50  # of each kind in a round
PATIENCE_S = 120
IDLE_S = 5
JOBS = 30
SECRET = "UYSXvRbEYBgbIbGoXAxWv9tUkHj0lkNU"


def shared_mb(pids: list[int]) -> float:
    """The memory of these processes together. Pages that several of them share are counted once (PSS)."""
    total = 0
    for pid in pids:
        for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
            if line.startswith("Pss:"):
                total += int(line.split()[1])
    return total / 1_000


def full(keys: int) -> None:
    """The replica: fills itself and tells its address. For each line of its input it writes for a while."""
    rng = random.Random(1)
    settings: dict[str, Any] = {"maxsize": None, "max_bytes": None, "secret": SECRET, "one_copy_per_host": True}
    with Node(listen="127.0.0.1:0", **settings) as node:
        for number in range(keys):
            node[f"key:{number}"] = rng.randbytes(VALUE_BYTES)
        print(node.status()["address"], flush=True)
        for _ in sys.stdin:
            end, count = time.monotonic() + IDLE_S, 0
            while time.monotonic() < end:
                node.set_many({f"other:{number}": count for number in range(100)})
                count += 100
                time.sleep(0.005)
            print(count, flush=True)


def worker(node: Node[str, bytes], keys: int, ready: int, go_on: int, port: int) -> None:
    """Read keys until the memory of this worker is full. The one that gets a `port` of Redis then times lookups."""
    node.start()
    node.wait_ready(PATIENCE_S)
    rng = random.Random(os.getpid())
    missed = 0
    for _ in range(READ):
        key = f"key:{rng.randrange(keys)}"
        while node.get(key) is None:  # so many workers that read as fast as they can overload the replica
            missed += 1
            time.sleep(0.05)
    tell(ready, {"missed": missed, "held": node.stats()["live"]})
    os.read(go_on, 1)
    if port:
        tell(ready, times(node, keys, port))
        os.read(go_on, 1)
    os._exit(0)


def tell(pipe: int, what: dict[str, Any]) -> None:
    """Send one line that is short enough to arrive whole."""
    os.write(pipe, json.dumps(what).encode() + b"\n")


def times(node: Node[str, bytes], keys: int, port: int) -> dict[str, float]:
    """The median time of each call in microseconds. All take turns."""
    rng = random.Random(2)
    redis = client(port)
    redis.set("key", "x" * VALUE_BYTES)
    alone: Node[str, bytes] = Node(maxsize=None)
    alone["key:0"] = node["key:0"]
    calls: dict[str, Callable[[], object]] = {
        ASKED: lambda: node[f"key:{rng.randrange(keys)}"],
        REDIS: lambda: redis.get("key"),
        "a hit in such a worker": lambda: node["key:0"],
        "a hit in a node that shares nothing": lambda: alone["key:0"],
    }
    taken: dict[str, list[float]] = {name: [] for name in calls}
    for _ in range(ROUNDS):
        for name, call in calls.items():
            call()
            for _ in range(CALLS):
                began = time.perf_counter()
                call()
                taken[name].append(time.perf_counter() - began)
    return {name: median(each) * 1e6 for name, each in taken.items()}


def idle_ms(node: Node[str, bytes], replica: subprocess.Popen[str]) -> tuple[float, float, int]:
    """The CPU that a follower takes in `IDLE_S` while nothing happens, and under so many writes of other keys."""
    with node:
        node.wait_ready(PATIENCE_S)
        node.get("key:0")
        began = time.process_time()
        time.sleep(IDLE_S)
        quiet = time.process_time()
        print(file=replica.stdin, flush=True)
        count = int(replica.stdout.readline())
        return 1e3 * (quiet - began), 1e3 * (time.process_time() - quiet), count


def job_ms(node: Node[str, bytes]) -> float:
    """The median CPU time of a fork that reads one key, writes one, and ends by `os._exit`."""
    taken = []
    for number in range(JOBS):
        if not (pid := os.fork()):
            node[f"job:{number}"] = node.start()["key:1"]
            os._exit(0)
        _, status, usage = os.wait4(pid, 0)
        assert not status
        taken.append(usage.ru_utime + usage.ru_stime)
    with node:
        assert len(node.get_many([f"job:{number}" for number in range(JOBS)])) == JOBS
        node.namespace("job").clear()
    return 1e3 * median(taken)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.host", description=__doc__.partition("\n")[0])
    parser.add_argument("--workers", type=int, default=48)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--full", action="store_true", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    if chosen.full:
        full(chosen.keys)
        return
    with tempfile.TemporaryDirectory() as host, redis_server() as redis:
        os.environ["TMPDIR"] = tempfile.tempdir = host
        command = [sys.executable, "-m", "tests.bench.host", "--full", "--keys", str(chosen.keys)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout is not None
            address = process.stdout.readline().strip()
            one = shared_mb([process.pid])
            node: Node[str, bytes] = Node(address, listen="127.0.0.1:0", secret=SECRET, one_copy_per_host=True)
            (reading, ready), (go_on, going) = os.pipe(), os.pipe()
            pids = []
            for number in range(chosen.workers):
                port = redis.connection_pool.connection_kwargs["port"] if not number else 0
                pids.append(os.fork())
                if not pids[-1]:
                    worker(node, chosen.keys, ready, go_on, port)
            lines = os.fdopen(reading)
            told = [json.loads(lines.readline()) for _ in pids]
            together = shared_mb([process.pid, os.getpid(), *pids])
            os.write(going, b"x" * len(pids))
            taken = json.loads(lines.readline())
            os.write(going, b"x")
            for pid in pids:
                os.waitpid(pid, 0)
            jobs = {"follow=True": job_ms(Node(address, secret=SECRET, follow=True)), "one copy": job_ms(node)}
            quiet, busy, writes = idle_ms(node, process)
            process.communicate()
    limit = 1.5 * one + 20 * chosen.workers
    missed, held = sum(each["missed"] for each in told), median([each["held"] for each in told])
    print(f"{chosen.workers} workers with {held:,.0f} of {chosen.keys:,} keys of {VALUE_BYTES} bytes")
    print(f"{'reads without an answer while all filled up':<50}{missed / READ / len(pids):>10.2%}")
    print(f"{'the replica alone':<50}{one:>10,.0f} MB")
    print(f"{'all together':<50}{together:>10,.0f} MB   (goal: at most {limit:,.0f})")
    print(f"{'a worker':<50}{(together - one) / chosen.workers:>10,.1f} MB")
    print(f"{f'CPU of an idle follower in {IDLE_S} s':<50}{quiet:>10,.1f} ms")
    print(f"{f'the same under {writes:,} writes of other keys':<50}{busy:>10,.1f} ms")
    for name, ms in jobs.items():
        print(f"{f'CPU of a forked job, {name}':<50}{ms:>10,.1f} ms   (goal: at most 30)")
    for name, us in taken.items():
        print(f"{name:<50}{us:>10,.1f} us")
    print(
        f"{'a lookup that asks, compared with Redis':<50}{taken[ASKED] / taken[REDIS]:>10,.2f}      (goal: at most 1)"
    )


if __name__ == "__main__":
    main()
