"""Calls without a ttl beside many caches, with one thread and with four. `calls` has the production set-up.

There are 100,000 keys of 13 characters, drawn with Zipf's law. The node has no peers. It stamps, counts and logs every
write, and folds its digest within the time of a batch: all that a write costs before a socket is involved.
"""

import copy
import functools
import gc
import json
import random
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta
from functools import partial
from itertools import accumulate
from time import perf_counter_ns, process_time_ns
from typing import Any, NamedTuple

from tests.bench.measure import OURS, Figure, Results, Unsupported, started, take_turns
from tests.bench.servers import redis_server

TTL_S = 3_600
SLOW_CALLS = 300  # in a batch


class Cache(NamedTuple):
    """The calls of a cache."""

    get: Callable[[str], Any]
    set: Callable[[str, Any], object]
    finish: Callable[[], object] = lambda: None  # work that `set` has put off
    slow: bool = False  # a batch has fewer calls


@contextmanager
def node(size: int, ttl: float | None) -> Iterator[Cache]:
    from crdtcache import Node

    cache: Node[str, Any] = Node(maxsize=size, max_bytes=None, ttl=ttl)
    yield Cache(cache.get, cache.set, cache.digest)


@contextmanager
def plain_dict(_size: int, ttl: float | None) -> Iterator[Cache]:
    if ttl:
        raise Unsupported("no ttl")
    cache: dict[str, Any] = {}
    yield Cache(cache.get, cache.__setitem__)


@contextmanager
def lru_cache(size: int, ttl: float | None) -> Iterator[Cache]:
    """The first call with a key is its `set`, and later calls are a `get`."""
    if ttl:
        raise Unsupported("no ttl")
    results: dict[str, Any] = {}
    function = functools.lru_cache(size)(results.pop)

    def put(key: str, value: Any) -> None:
        results[key] = value
        function(key)

    yield Cache(function, put)


@contextmanager
def cachetools(size: int, ttl: float | None) -> Iterator[Cache]:
    """With a lock, as an application with threads must use it."""
    import cachetools

    cache: Any = cachetools.TTLCache(size, ttl) if ttl else cachetools.LRUCache(size)
    lock = threading.Lock()

    def get(key: str) -> Any:
        with lock:
            return cache.get(key)

    def put(key: str, value: Any) -> None:
        with lock:
            cache[key] = value

    yield Cache(get, put)


@contextmanager
def cachebox(size: int, ttl: float | None) -> Iterator[Cache]:
    import cachebox

    if ttl:
        expiring: Any = cachebox.VTTLCache(size)
        yield Cache(expiring.get, lambda key, value: expiring.insert(key, value, ttl))
    else:
        cache: Any = cachebox.LRUCache(size)
        yield Cache(cache.get, cache.insert)


@contextmanager
def moka(size: int, ttl: float | None) -> Iterator[Cache]:
    import moka_py

    cache: Any = moka_py.Moka(size, ttl=ttl)
    yield Cache(cache.get, cache.set)


@contextmanager
def theine(size: int, ttl: float | None) -> Iterator[Cache]:
    import theine

    cache: Any = theine.Cache(size)
    span = timedelta(seconds=ttl) if ttl else None
    yield Cache(lambda key: cache.get(key)[0], lambda key, value: cache.set(key, value, span))
    cache.close()


@contextmanager
def diskcache(_size: int, ttl: float | None) -> Iterator[Cache]:
    import diskcache

    with tempfile.TemporaryDirectory() as folder, diskcache.Cache(folder) as cache:
        yield Cache(cache.get, lambda key, value: cache.set(key, value, expire=ttl), slow=True)


@contextmanager
def redis(_size: int, ttl: float | None) -> Iterator[Cache]:
    with redis_server() as client:

        def get(key: str) -> Any:
            return json.loads(client.get(key))

        yield Cache(get, lambda key, value: client.set(key, json.dumps(value), ex=ttl), slow=True)


Start = Callable[[int, float | None], AbstractContextManager[Cache]]
"""Makes a cache for so many entries, which live so many seconds."""

CACHES: dict[str, Start] = {
    OURS: node,
    "dict": plain_dict,
    "lru_cache": lru_cache,
    "cachetools": cachetools,
    "cachebox": cachebox,
    "moka": moka,
    "theine": theine,
    "diskcache": diskcache,
    "redis": redis,
}


def names(count: int) -> list[str]:
    """Keys of 13 characters."""
    return [f"user:{number:08d}" for number in range(count)]


def zipf(keys: Sequence[str], count: int, rng: random.Random) -> list[str]:
    """`count` keys drawn with Zipf exponent 1.0, the popular ones scattered over the map."""
    ranked = list(keys)
    rng.shuffle(ranked)
    weights = list(accumulate(1 / rank for rank in range(1, len(ranked) + 1)))
    return rng.choices(ranked, cum_weights=weights, k=count)


VALUES: dict[str, Callable[[int], Any]] = {
    "text": lambda number: f"{number:0100d}",
    "1 KB": lambda number: f"{number:01000d}",
    "dict": lambda number: {"id": number, "name": "Ada", "tags": ["a", "b"]},
}


def timed(cache: Cache, loop: Callable[[Sequence[Any]], object], calls: Sequence[Any], threads: int) -> float:
    """ns for each of `calls`, which the threads share."""
    calls = calls[:SLOW_CALLS] if cache.slow else calls
    if threads == 1:
        # One thread that never waits: its CPU time is the same on a busy machine.
        clock = perf_counter_ns if cache.slow else process_time_ns
        start = clock()
        loop(calls)
        return (clock() - start) / len(calls)
    with ThreadPoolExecutor(threads) as pool:
        start = perf_counter_ns()
        list(pool.map(loop, [calls[number::threads] for number in range(threads)]))
        return (perf_counter_ns() - start) / len(calls)


def get_all(cache: Cache, keys: Sequence[str], threads: int = 1, *, copied: bool = False) -> float:
    """ns for each `get`. With `copied`, the caller may change what it gets: a cache that shares it needs a copy."""
    get, copied = cache.get, copied and cache.get(keys[0]) is cache.get(keys[0])

    def loop(part: Sequence[str]) -> None:
        if copied:
            for key in part:
                copy.deepcopy(get(key))
        else:
            for key in part:
                get(key)

    return timed(cache, loop, keys, threads)


def set_all(cache: Cache, pairs: Sequence[tuple[str, Any]], threads: int = 1) -> float:
    """ns for each `set`."""
    put = cache.set

    def loop(part: Sequence[tuple[str, Any]]) -> None:
        for key, value in part:
            put(key, value)
        cache.finish()

    return timed(cache, loop, pairs, threads)


def overwrite_all(cache: Cache, pairs: Sequence[tuple[str, Any]], threads: int) -> float:
    """ns for each `set` of a key that has a value."""
    key, value = pairs[0]
    cache.set(key, "another")
    cache.set(key, value)
    if cache.get(key) != value:
        raise Unsupported("no change of a value")
    return set_all(cache, pairs, threads)


def row(measured: str, batch: Callable[[Any], float], cache: object) -> Results:
    """One round of one cache."""
    return {measured: batch(cache)}


def filled(size: int, rounds: int, calls: int, kind: str) -> Iterator[Figure]:
    """`get`, and `set` of keys that have a value."""
    rng = random.Random(1)
    keys, make = names(size), VALUES[kind]
    chosen = zipf(keys, calls, rng)
    pairs = [(key, make(number)) for number, key in enumerate(chosen)]

    @contextmanager
    def full(start: Start) -> Iterator[Cache]:
        with start(size, None) as cache:
            for number, key in enumerate(chosen[:SLOW_CALLS] if cache.slow else keys):
                cache.set(key, make(number))
            yield cache

    with started({name: partial(full, start) for name, start in CACHES.items()}) as (caches, errors):
        gc.collect()
        gc.freeze()  # or each collection walks through the entries of all caches
        for threads in (1, 4):
            beside = f", {threads} threads" if threads > 1 else ""
            batches = {f"get {kind}{beside}": partial(get_all, keys=chosen, threads=threads)}
            if kind == "dict" and threads == 1:
                batches[f"get {kind}, to change it"] = partial(get_all, keys=chosen, copied=True)
            batches[f"set {kind}{beside}"] = partial(overwrite_all, pairs=pairs, threads=threads)
            for measured, batch in batches.items():
                turns = {name: partial(row, measured, batch, cache) for name, cache in caches.items()}
                yield from take_turns(turns, rounds, "ns", errors)
        gc.unfreeze()


def new_keys(size: int, rounds: int) -> Iterator[Figure]:
    """`set` of new keys. Each batch fills a cache of its own."""
    pairs = [(key, VALUES["text"](number)) for number, key in enumerate(names(size))]

    def batch(start: Start) -> float:
        with start(size, None) as cache:
            return set_all(cache, pairs)

    turns = {name: partial(row, "set new text", batch, start) for name, start in CACHES.items()}
    yield from take_turns(turns, rounds, "ns")


def measure(quick: bool) -> Iterator[Figure]:
    """All rows."""
    size, rounds, calls = (10_000, 2, 5_000) if quick else (100_000, 5, 20_000)
    for kind in VALUES:
        yield from filled(size, rounds, calls, kind)
    yield from new_keys(size, rounds)
