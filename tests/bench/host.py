"""The cost of followers: memory of many workers, a miss, an idle one under writes, and a forked job.

    python -m tests.bench.host                               16 workers, 200,000 keys of 1 KB: about a minute
    python -m tests.bench.host --workers 48 --keys 1000000

The workers are forked from a process that has imported everything, as `gunicorn --preload` does it. Each reads all
keys. Then misses, which ask the replica, and GET of redis-py take turns in one worker. Needs redis-server.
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
from tests.waiting import eventually

VALUE_BYTES = 1_000
BATCH = 500  # keys of one `get_many`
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
    return total * 1_024 / 1e6


def full(keys: int) -> None:
    """The replica. At the first line of its input it stores the keys, and at each further one it writes for a while."""
    rng = random.Random(1)
    limits = {"maxsize": keys + 1_000, "max_bytes": 2 * keys * VALUE_BYTES}
    with Node(listen="127.0.0.1:0", secret=SECRET, one_copy_per_host=True, **limits) as node:
        print(node.status()["address"], flush=True)
        input()
        for number in range(keys):
            node[f"key:{number}"] = rng.randbytes(VALUE_BYTES)
        print(keys, flush=True)
        for _ in sys.stdin:
            end, count = time.monotonic() + IDLE_S, 0
            while time.monotonic() < end:
                node.set_many({f"other:{number}": count for number in range(100)})
                count += 100
                time.sleep(0.005)
            print(count, flush=True)


def worker(node: Node[str, bytes], keys: int, answers: int, orders: int, port: int) -> None:
    """Attach, read all keys, and time lookups if there is a `port` of Redis. Each step waits for an order."""
    assert node.start().wait_ready(PATIENCE_S)
    report(answers, {})
    os.read(orders, 1)
    for first in range(0, keys, BATCH):
        wanted = [f"key:{number}" for number in range(first, min(first + BATCH, keys))]
        eventually(lambda wanted=wanted: len(node.get_many(wanted)) == len(wanted))  # a busy replica may answer late
    report(answers, {})
    os.read(orders, 1)
    report(answers, times(node, port) if port else {})
    os._exit(0)


def report(pipe: int, what: dict[str, Any]) -> None:
    """Send one line that is short enough to arrive whole."""
    os.write(pipe, json.dumps(what).encode() + b"\n")


def times(node: Node[str, bytes], port: int) -> dict[str, float]:
    """The median time of each call in microseconds. All take turns."""
    rng = random.Random(2)
    redis = client(port)
    redis.set("key", "x" * VALUE_BYTES)
    calls: dict[str, Callable[[], object]] = {
        ASKED: lambda: node.get(f"absent:{rng.random()}"),
        REDIS: lambda: redis.get("key"),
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
    parser.add_argument("--workers", type=int, default=16)
    parser.add_argument("--keys", type=int, default=200_000)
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
            node: Node[str, bytes] = Node(address, listen="127.0.0.1:0", secret=SECRET, one_copy_per_host=True)
            (reading, answers), pids, orders = os.pipe(), [], []
            for number in range(chosen.workers):
                port = redis.connection_pool.connection_kwargs["port"] if not number else 0
                orders.append(os.pipe())
                pids.append(os.fork())
                if not pids[-1]:
                    worker(node, chosen.keys, answers, orders[-1][0], port)
            lines = os.fdopen(reading)

            def step() -> dict[str, float]:
                """Let the workers take their next step, one after the other. Returns the answer of the first."""
                done = [os.write(pipe, b"x") and json.loads(lines.readline()) for _, pipe in orders]
                return done[0]

            assert all(lines.readline() for _ in pids)
            base = shared_mb([process.pid, os.getpid(), *pids])
            print(file=process.stdin, flush=True)
            process.stdout.readline()
            one = shared_mb([process.pid, os.getpid(), *pids]) - base
            step()
            together = shared_mb([process.pid, os.getpid(), *pids]) - base
            taken = step()
            for pid in pids:
                os.waitpid(pid, 0)
            jobs = {"follow=True": job_ms(Node(address, secret=SECRET, follow=True)), "one copy": job_ms(node)}
            quiet, busy, writes = idle_ms(node, process)
            process.communicate()
    content = chosen.keys * VALUE_BYTES / 1e6
    print(f"{chosen.workers} workers that have each read {content:,.0f} MB of values")
    print(f"{'all processes, with an empty cache':<50}{base:>10,.0f} MB")
    print(f"{'growth by the replica':<50}{one:>10,.0f} MB")
    print(f"{'growth by the replica and all reads':<50}{together:>10,.0f} MB")
    print(f"{'copies of the values':<50}{together / content:>10,.2f}      (goal: at most 2.5)")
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
