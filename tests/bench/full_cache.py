"""How many reads of a full host go to the database, beside a Redis with as much memory.

    python -m tests.bench.full_cache [--scale 0.05]

The host has the production set-up and the default limits, times `--scale`. The table has 1.5 million rows of 1 kB,
which are read by a Zipf distribution and sometimes changed. Reaching a steady state by reads would take hours, so both
caches first get the rows in a random order of last use. Redis evicts by LFU, which suits these reads best.
"""

import argparse
import os
import random
import secrets
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import accumulate
from pathlib import Path

import psutil

from crdtcache import connect
from tests.ports import free_port
from tests.redis_servers import RedisServer

ROW = random.Random(0).randbytes(1_000)
SKEW = 0.8
PAGE = 100  # rows that are read together
CHANGED = 3  # of these
DAY_S = 86_400
MAX_BYTES = 256e6
MEMORY_OF_A_HOST = 3 * MAX_BYTES  # what docs/memory.md tells users to allow
FILLED_PER_S = 5_000  # a faster flood would outrun the disk


class Workload:
    """The same rows and reads for each cache."""

    def __init__(self, scale: float) -> None:
        rng = random.Random(1)
        rows = range(round(1_500_000 * scale))
        rates = [1 / (row + 1) ** SKEW for row in rows]
        idle_times = [rng.expovariate(rate) for rate in rates]
        self.by_last_use = sorted(rows, key=idle_times.__getitem__, reverse=True)
        reads = rng.choices(rows, cum_weights=list(accumulate(rates)), k=len(rows) * 3 // 10)
        self.warm_up = reads[: len(reads) // 3]
        self.reads = reads[len(reads) // 3 :]

    def loads_for_100_reads(self, read, write) -> float:
        """`read(rows)` returns how many it had to load."""
        _serve(self.warm_up, read, write)
        return 100 * _serve(self.reads, read, write) / len(self.reads)


def _pages(rows: list[int]) -> Iterator[list[int]]:
    for start in range(0, len(rows), PAGE):
        yield list(dict.fromkeys(rows[start : start + PAGE]))


def _serve(rows: list[int], read, write) -> int:
    loads = 0
    for page in _pages(rows):
        loads += read(page)
        write(page[:CHANGED])
    return loads


def _cpu_ms(get, keys: list[str], server_pid: int) -> float:
    """The CPU time of one hit, here and in the process that answers."""
    server = psutil.Process(server_pid)
    before = time.process_time() + sum(server.cpu_times()[:2])
    hits = sum(get(key) == ROW for key in keys)
    return 1_000 * (time.process_time() + sum(server.cpu_times()[:2]) - before) / hits


def _leave_page_cache(folder: str) -> None:
    for path in Path(folder).rglob("*"):
        with suppress(OSError), path.open("rb") as file:  # the replica may just have removed it
            os.fsync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def on_crdtcache(workload: Workload, scale: float, folder: str) -> tuple[float, float]:
    node = connect(
        f"crdtcache://:{secrets.token_urlsafe(32)}@127.0.0.1:{free_port()}/bench?preset=production&path={folder}",
        ttl=DAY_S,
        max_bytes=round(MAX_BYTES * scale),
        max_disk_bytes=round(1e9 * scale),
    )
    loaded = []

    @node.cached_many(key="row:{}")
    def select(rows):
        loaded.extend(rows)
        return dict.fromkeys(rows, ROW)

    def read(rows):
        loaded.clear()
        assert select(rows) == dict.fromkeys(rows, ROW)
        return len(loaded)

    def write(rows):
        select.refresh(rows)
        node.wait_replicated(to="region")

    with closing(node):
        assert node.wait_ready(60)
        replica = psutil.Process(int(node.status()["host"]["full_node"].rpartition("-")[2]))
        for page in _pages(workload.by_last_use):
            next_page = time.monotonic() + PAGE / FILLED_PER_S
            write(page)
            time.sleep(max(0, next_page - time.monotonic()))
        wear = replica.io_counters().write_bytes / (len(workload.by_last_use) * len(ROW))
        print(f"The replica wrote {wear:.1f} bytes to its disk for each byte stored.\n")
        loads = workload.loads_for_100_reads(read, write)
        early = (f"row:{row}" for row in dict.fromkeys(workload.reads[:10_000]))
        _leave_page_cache(folder)  # or `peek` would bring the values back
        on_disk = [key for key in early if node.peek(key) is None]
        _leave_page_cache(folder)
        cpu_ms = _cpu_ms(node.fetch, on_disk, replica.pid)
    replica.terminate()
    replica.wait(60)
    return loads, cpu_ms


def on_redis(workload: Workload, scale: float) -> tuple[float, float]:
    memory = round(MEMORY_OF_A_HOST * scale)
    with RedisServer("--maxmemory", str(memory), "--maxmemory-policy", "allkeys-lfu") as server:

        def write(rows):
            if rows:
                server.client.mset({f"row:{row}": ROW for row in rows})

        def read(rows):
            found = server.client.mget([f"row:{row}" for row in rows])
            missing = [row for row, value in zip(rows, found, strict=True) if value is None]
            write(missing)
            return len(missing)

        for page in _pages(workload.by_last_use[-memory // len(ROW) :]):
            write(page)
        loads = workload.loads_for_100_reads(read, write)
        latest = [f"row:{row}" for row in workload.reads[-5_000:]]
        return loads, _cpu_ms(server.client.get, latest, server.process.pid)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scale", type=float, default=1.0)
    scale = parser.parse_args().scale
    workload = Workload(scale)
    with tempfile.TemporaryDirectory() as folder:
        our_loads, our_ms = on_crdtcache(workload, scale, folder)
    redis_loads, redis_ms = on_redis(workload, scale)
    print("| | crdtcache | Redis |\n|---|---|---|")
    print(f"| loads for 100 reads | {our_loads:.0f} | {redis_loads:.0f} |")
    print(f"| CPU of a hit that must wait for the disk; of a `GET` | {our_ms:.2f} ms | {redis_ms:.2f} ms |")


if __name__ == "__main__":
    main()
