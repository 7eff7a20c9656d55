"""By how much a replica's process grows, in multiples of `max_bytes`, as the kernel counts it (Linux).

python -m tests.bench.resident [MB] [CASE ...]     all of `CASES` by default, each in a new process, with 128 MB

The writers store at most 100 MB a second, and keep reading every fiftieth of the first values. Those stay in memory
between the freed ones.
"""

import logging
import multiprocessing
import os
import random
import re
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack
from math import inf
from pathlib import Path
from typing import NamedTuple

from crdtcache import Node
from crdtcache.process.wait import wait_until

SPAWN = multiprocessing.get_context("spawn")
BYTES_PER_S = 100e6


class Case(NamedTuple):
    sizes: tuple[int, ...]  # the mean size of the values in each phase; a phase writes `max_bytes`
    threads: int = 1
    joins: bool = False  # a peer writes the first phase
    together: bool = False  # all threads write in each phase; otherwise they take turns
    shares: bool = False  # the replica is a process of its own, and the writer reads each value from it
    bytes_per_s: float = BYTES_PER_S
    maxsize: int | None = None


SHIFTING = (16_000, 3_000, 300_000, 1_000, 60_000)
CASES = {
    "steady": Case((16_000,) * 3),
    "join": Case((16_000,) * 3, joins=True),
    "turns": Case(SHIFTING, threads=4, joins=True),
    "together": Case(SHIFTING, threads=4, joins=True, together=True),
    "burst": Case(SHIFTING, threads=4, joins=True, bytes_per_s=inf),
    "small": Case((200, 60_000, 60_000)),
    "small-join": Case((200, 60_000, 60_000), threads=4, joins=True),
    "few-small": Case((200, 60_000, 60_000), threads=4, joins=True, maxsize=50_000),  # as the defaults, at 128 MB
    "process": Case(SHIFTING, shares=True),
}


class Growth(NamedTuple):
    peak: float
    end: float
    shared: float  # at the end
    cleared: float  # private and shared memory after a `clear`


def status_bytes(pid: int, field: str) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition(f"{field}:")[2].split()[0]) * 1_024


def shared_bytes(pid: int) -> int:
    files = [file for file in Path(f"/proc/{pid}/fd").iterdir() if "memfd:" in os.path.realpath(file)]
    return max((file.stat().st_blocks * 512 for file in files), default=0)


def write(cache: Node, case: Case, phase: int, max_bytes: int, part: int = 0, parts: int = 1) -> None:
    size, rng = case.sizes[phase], random.Random(part)
    hot = [f"0:{number}" for number in range(0, max_bytes // (case.sizes[0] + 200), 50)]
    numbers, batch = range(part, max_bytes // (size + 200), parts), 1 + 1_000_000 // size
    for start in range(0, len(numbers), batch):
        keys = [f"{phase}:{number}" for number in numbers[start : start + batch]]
        for key in keys:
            cache[key] = "x" * rng.randrange(size // 2, size * 3 // 2)
        if case.shares:
            cache.wait_replicated(to="region", timeout=30)
            cache.clear(local=True)
            cache.get_many(keys)
        if start // batch % 4 == 0:
            cache.get_many(hot)
        time.sleep(parts * batch * size / case.bytes_per_s)


def full_peer(pipe, case: Case, max_bytes: int) -> None:
    with Node(listen="127.0.0.1:0", max_bytes=max_bytes, maxsize=case.maxsize, control=False) as cache:
        write(cache, case, 0, max_bytes)
        pipe.send(cache.status()["address"])
        pipe.recv()


def _growth(case: Case, max_bytes: int, awaited_end: float) -> Growth:
    logging.disable()
    settings = {"listen": "127.0.0.1:0", "max_bytes": max_bytes, "maxsize": case.maxsize, "control": False}
    Node(**settings).start().close()  # for its imports
    with ExitStack() as stack:
        pid = os.getpid()
        if case.joins:
            ours, theirs = SPAWN.Pipe()
            peer = SPAWN.Process(target=full_peer, args=(theirs, case, max_bytes))
            peer.start()
            stack.callback(peer.kill)
            settings["peers"] = [ours.recv()]
        if case.shares:
            settings |= {"one_copy_per_host": "process", "cluster": f"resident{pid}"}
        empty = status_bytes(pid, "VmRSS")
        cache = stack.enter_context(Node(**settings))
        assert cache.wait_ready(60)
        if case.joins:
            ours.send("leave")
            peer.join()
        if case.shares:
            pid = replica_pid(cache)
            empty = status_bytes(pid, "VmRSS")
        threads = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(case.threads)]
        for phase in range(case.joins, len(case.sizes)):
            busy = threads if case.together else [threads[phase % case.threads]]
            for job in [each.submit(write, cache, case, phase, max_bytes, i, len(busy)) for i, each in enumerate(busy)]:
                job.result()
        time.sleep(0.5)
        wait_until(lambda: status_bytes(pid, "VmRSS") - empty < awaited_end * max_bytes, 10)
        sizes = [status_bytes(pid, "VmHWM") - empty, status_bytes(pid, "VmRSS") - empty, shared_bytes(pid)]
        cache.clear()
        time.sleep(3)
        sizes.append(status_bytes(pid, "VmRSS") - empty + shared_bytes(pid))
    return Growth(*(size / max_bytes for size in sizes))


def replica_pid(cache: Node) -> int:
    """The default name of a node ends with its process id."""
    return int(re.findall(r"\d+", cache.peers[0].name)[-1])


def growth(case: Case, max_bytes: int, awaited_end: float = inf) -> Growth:
    """Measured in a new process. On a busy machine the last trim is late, so a test can wait for `awaited_end`."""
    with ProcessPoolExecutor(1, SPAWN) as pool:
        return pool.submit(_growth, case, max_bytes, awaited_end).result()


if __name__ == "__main__":
    print(f"{'':10}" + "".join(f"{field:>9}" for field in Growth._fields))
    for name in sys.argv[2:] or CASES:
        factors = growth(CASES[name], int((sys.argv[1:] or [128])[0]) * 1_000_000)
        print(f"{name:10}" + "".join(f"{factor:9.2f}" for factor in factors), flush=True)
