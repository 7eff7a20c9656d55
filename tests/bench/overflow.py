"""CPU time of reading evicted values: from the disk beside diskcache, and from `overflow=` beside redis-py.

The time is that of all threads of this process, and of the Redis server. Each read makes the node evict another value.
"""

from __future__ import annotations

import os
import pickle
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial

from crdtcache import Node
from tests.bench.measure import OURS, Figure, take_turns
from tests.bench.servers import redis_server

_KEYS, _BATCH = 2_000, 50
_VALUES = {
    "50 texts of 20 kB from the store": lambda: os.urandom(10_000).hex(),
    "50 lists of rows, 20 kB, from the store": lambda: [
        {"id": number, "name": os.urandom(30).hex(), "price": 9.5, "stock": True} for number in range(200)
    ],
}


def _timed(measured: str, calls: list[Callable[[], object]], server_s: Callable[[], float] = float) -> dict[str, float]:
    began = time.process_time() + server_s()
    for call in calls:
        assert call()
    time.sleep(0.6)  # for the writes that the evictions cause
    return {measured: 1e6 * (time.process_time() + server_s() - began) / len(calls)}


def _fill(node: Node, other: Callable[[str, object], object], value: object) -> list[str]:
    keys = [f"key:{number}" for number in range(_KEYS)]
    for key in keys:
        node[key] = value
        other(key, value)
    return keys


def from_disk(rounds: int) -> list[Figure]:
    import diskcache

    with (
        tempfile.TemporaryDirectory() as folder,
        Node(path=f"{folder}/ours", maxsize=200, listen=None, control=False) as node,
        diskcache.Cache(f"{folder}/theirs") as theirs,
    ):
        keys = _fill(node, theirs.set, os.urandom(500).hex())
        reads = {OURS: node.fetch, "diskcache": theirs.get}
        timed = partial(_timed, "1 kB from the disk")
        runs = {name: partial(timed, [partial(read, key) for key in keys]) for name, read in reads.items()}
        return take_turns(runs, rounds, "µs")


def from_store(measured: str, rounds: int) -> list[Figure]:
    import redis

    with redis_server() as server:
        url = f"redis://127.0.0.1:{server.get_connection_kwargs()['port']}"
        with Node(overflow=url, maxsize=200, listen=None, control=False) as node, redis.from_url(url) as client:
            _fill(node, lambda key, value: client.set(key, pickle.dumps(value)), _VALUES[measured]())

            @node.cached_many(key="key:{numbers}")
            def ours(numbers):
                raise AssertionError(f"the store lacks {numbers}")

            def theirs(numbers):
                return list(map(pickle.loads, client.mget([f"key:{number}" for number in numbers])))

            def server_s() -> float:
                return sum(map(server.info("cpu").get, ("used_cpu_sys", "used_cpu_user")))

            batches = [list(range(start, start + _BATCH)) for start in range(0, _KEYS, _BATCH)]
            runs = {
                name: partial(_timed, measured, [partial(read, batch) for batch in batches], server_s)
                for name, read in {OURS: ours, "redis": theirs}.items()
            }
            return take_turns(runs, rounds, "µs")


def measure(quick: bool) -> Iterator[Figure]:
    rounds = 2 if quick else 5
    yield from from_disk(rounds)
    for measured in _VALUES:
        yield from from_store(measured, rounds)
