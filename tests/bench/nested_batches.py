"""A batch around a batch with a tag for each id: the cost of 4,000 ids beside that of 400."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from time import thread_time_ns

from crdtcache import Node
from tests.bench.measure import OURS, Figure, Results, take_turns


def site():
    cache = Node(maxsize=None)
    users = cache.cached_many(key="user:{}", ttl="1h", tags=["user:{}"])(lambda ids: dict.fromkeys(ids, "Ada"))
    return cache, cache.cached_many(key="card:{}", ttl="1h")(lambda ids: dict(users(ids)))


def cpu(count: int) -> Results:
    (_, cards), results = site(), {}
    for what in ("miss", "hit"):
        began = thread_time_ns()
        cards(range(count))
        results[f"nested batch of 4,000 ids, {what}"] = thread_time_ns() - began
    assert cards.cache_info()[:2] == (count, count)
    return results


def memory(count: int) -> Results:
    cache, cards = site()
    cards(range(count))
    return {"nested batch of 4,000 ids, memory": cache.stats()["bytes"]}


def measure(quick: bool) -> Iterator[Figure]:
    for turn, rounds, unit in ((cpu, 5 if quick else 15, "ns"), (memory, 1, "bytes")):
        yield from take_turns({OURS: partial(turn, 4_000), "of 400": partial(turn, 400)}, rounds, unit)
