"""Everyday calls beside the fastest Python caches: mapping, cached function and Django, all with a ttl.

There are 50,000 keys, drawn with Zipf's law. The node has default settings and no peers. Times are CPU times.
"""

from __future__ import annotations

import gc
import itertools
import random
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from time import process_time_ns
from typing import Any, NamedTuple

from tests.bench.local import TTL_S, VALUES, names, zipf
from tests.bench.measure import OURS, Figure, Results, started, take_turns

SIZE = 50_000
DJANGO = "crdtcache.contrib.django.CrdtCache"


class Contender(NamedTuple):
    """The calls of a new, empty cache, and its decorator."""

    get: Callable[[str], Any]
    write: Callable[[Sequence[str], object], float]  # the value under each key; returns the ns of one write
    cached: Callable[[Callable[[int], str]], Callable[[int], str]]


def node() -> Contender:
    from crdtcache import Node

    cache: Any = Node(listen=None, maxsize=SIZE, ttl=TTL_S)
    return Contender(cache.get, partial(assigning, cache), cache.cached)


def cachebox() -> Contender:
    import cachebox

    cache: Any = cachebox.TTLCache(SIZE, TTL_S)
    return Contender(cache.get, partial(assigning, cache), cachebox.cached(cache))


def cachetools() -> Contender:
    """With a lock, as an application with threads must use it."""
    import cachetools

    cache, lock = cachetools.TTLCache(SIZE, TTL_S), threading.Lock()

    def get(key: str) -> Any:
        with lock:
            return cache.get(key)

    def put(key: str, value: Any) -> None:
        with lock:
            cache[key] = value

    return Contender(get, partial(setting, put), cachetools.cached(cache, lock=lock))


def moka() -> Contender:
    import moka_py

    cache: Any = moka_py.Moka(SIZE, ttl=TTL_S)
    return Contender(cache.get, partial(setting, cache.set), moka_py.cached(SIZE, ttl=TTL_S))


CACHES = {OURS: node, "cachebox": cachebox, "cachetools": cachetools, "moka": moka}
Batch = Callable[[], float]
"""Makes some calls, and returns the ns of one."""


def calling(function: Callable[[Any], object], arguments: Sequence[Any]) -> float:
    began = process_time_ns()
    for argument in arguments:
        function(argument)
    return (process_time_ns() - began) / len(arguments)


def setting(put: Callable[[str, Any], object], keys: Sequence[str], value: object) -> float:
    began = process_time_ns()
    for key in keys:
        put(key, value)
    return (process_time_ns() - began) / len(keys)


def assigning(cache: Any, keys: Sequence[str], value: object) -> float:
    began = process_time_ns()
    for key in keys:
        cache[key] = value
    return (process_time_ns() - began) / len(keys)


def name_of(number: int) -> str:
    return f"user {number}"


def batches(make: Callable[[], Contender], count: int) -> dict[str, Batch]:
    """The rows of one cache."""
    keys, text, record = names(SIZE), VALUES["text"](0), VALUES["dict"](70_000)
    chosen = zipf(keys, count, random.Random(1))
    numbers, absent = [int(key[5:]) for key in chosen], [key + "?" for key in chosen]
    texts, records, evicting = make(), make(), make()
    for cache, value in ((texts, text), (records, record), (evicting, text)):
        cache.write(keys, value)
    hot, cold, fresh = make().cached(name_of), make().cached(name_of), itertools.count()
    calling(hot, numbers)
    return {
        "hit of a text": partial(calling, texts.get, chosen),
        "hit of a dict": partial(calling, records.get, chosen),
        "miss": partial(calling, texts.get, absent),
        "write of a text": partial(texts.write, chosen, text),
        "write of a dict": partial(records.write, chosen, record),
        "write that evicts": lambda: evicting.write([f"new:{next(fresh)}" for _ in range(count // 4)], text),
        "hit of a cached function": partial(calling, hot, numbers),
        "miss of a cached function": lambda: calling(cold, [next(fresh) for _ in range(count // 20)]),
    }


def django_batches(backend: str, options: dict[str, Any], count: int) -> dict[str, Batch]:
    """The rows of one backend of Django."""
    from django.conf import settings
    from django.utils.module_loading import import_string

    if not settings.configured:
        settings.configure(SECRET_KEY="benchmark only")
    cache = import_string(backend)("", {"OPTIONS": options})
    keys, text = names(SIZE), VALUES["text"](0)
    chosen = zipf(keys, count, random.Random(1))
    setting(cache.set, keys, text)
    return {
        "Django's hit": partial(calling, cache.get, chosen),
        "Django's miss": partial(calling, cache.get, [key + "?" for key in chosen[: count // 4]]),
        "Django's write": partial(setting, cache.set, chosen[: count // 4], text),
    }


@contextmanager
def prepared(prepare: Callable[[], dict[str, Batch]]) -> Iterator[dict[str, Batch]]:
    yield prepare()


def row(measured: str, batch: Batch) -> Results:
    return {measured: batch()}


def measure(quick: bool) -> Iterator[Figure]:
    rounds, count = (2, 5_000) if quick else (7, 40_000)
    local_memory = "django.core.cache.backends.locmem.LocMemCache"
    backends = {
        OURS: partial(django_batches, DJANGO, {"listen": None}, count),
        "LocMemCache": partial(django_batches, local_memory, {"MAX_ENTRIES": 2 * SIZE}, count),
    }
    for group in ({name: partial(batches, make, count) for name, make in CACHES.items()}, backends):
        with started({name: partial(prepared, prepare) for name, prepare in group.items()}) as (rows, errors):
            gc.collect()
            gc.freeze()  # or each collection walks through the entries of all caches
            for measured in rows[OURS]:
                turns = {name: partial(row, measured, each[measured]) for name, each in rows.items()}
                yield from take_turns(turns, rounds, "ns", errors)
            gc.unfreeze()
