"""The memory that an entry takes beside its key and value. Each cache fills a process of its own.

`python -m tests.bench.memory CACHE ENTRIES` prints the figures of one.
"""

import gc
import json
import os
import random
import subprocess
import sys
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from time import process_time_ns

from tests.bench.local import CACHES, TTL_S, names
from tests.bench.measure import OURS, Figure, Results, take_turns
from tests.bench.servers import redis_server

COMPARED = (OURS, "cachetools", "cachebox", "theine", "redis")  # what has a ttl and keeps its entries in memory
MEMORY, COLLECTION = "an entry with ttl, beside key and value", "a full garbage collection"


def resident_bytes(process: str = "self") -> int:
    """The resident size of a process now (Linux)."""
    return int(Path(f"/proc/{process}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")


def server(pairs: list[tuple[str, str]]) -> float:
    """Bytes of an entry at a Redis server, beside key and value."""
    with redis_server() as client:
        process = str(client.info()["process_id"])
        before = resident_bytes(process)
        pipeline = client.pipeline(transaction=False)
        for key, value in pairs:
            pipeline.set(key, value, ex=TTL_S)
        pipeline.execute()
        content = sum(len(key) + len(value) for key, value in pairs)
        return (resident_bytes(process) - before - content) / len(pairs)


def fill(name: str, entries: int) -> dict[str, float]:
    """The figures of one cache, which are measured in this process."""
    rng = random.Random(4)
    pairs = [(key, rng.randbytes(50).hex()) for key in names(entries)]
    if name == "redis":
        return {MEMORY: server(pairs)}
    with CACHES[name](entries + 1, TTL_S) as cache:
        gc.collect()
        before = resident_bytes()
        for key, value in pairs:
            cache.set(key, value)
        cache.finish()
        gc.collect()
        used = resident_bytes() - before
        start = process_time_ns()
        gc.collect()
        return {MEMORY: used / entries, COLLECTION: (process_time_ns() - start) / 1e6}


def in_a_process(name: str, entries: int) -> Results:
    """The same in a process of its own."""
    command = [sys.executable, "-m", "tests.bench.memory", name, str(entries)]
    done = subprocess.run(command, check=False, capture_output=True, text=True)
    if done.returncode:
        raise RuntimeError(done.stderr.splitlines()[-1])
    results: Results = json.loads(done.stdout)
    return results


def measure(quick: bool, compared: Iterable[str] = COMPARED) -> Iterator[Figure]:
    """Both rows."""
    entries = 50_000 if quick else 1_000_000
    turns = {name: partial(in_a_process, name, entries) for name in compared}
    for figure in take_turns(turns, 1, "B"):
        yield figure._replace(unit="ms") if figure.measured == COLLECTION else figure


def headline(quick: bool) -> Iterator[Figure]:
    """Beside cachebox, which is the smallest of the others."""
    return measure(quick, (OURS, "cachebox"))


if __name__ == "__main__":
    print(json.dumps(fill(sys.argv[1], int(sys.argv[2]))))
