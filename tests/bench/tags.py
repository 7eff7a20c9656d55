"""The cost of tags: hits with three tags beside hits without, and invalidations of large and small tags."""

from __future__ import annotations

from collections.abc import Iterator
from time import thread_time_ns

from crdtcache import Node
from tests.bench.measure import OURS, Figure, Results, take_turns

USER = {"id": 42, "name": "Ada Lovelace", "email": "ada@example.com", "roles": ["admin", "editor"], "active": True}
TAGS = ["users", "team:{team}", "user:{user}"]


def hits(value: object, keys: int, tags: list[str], calls: int):
    """A contender: a cached function and `get`, on the same entries."""
    cache = Node(maxsize=None)
    load = cache.cached(ttl="1h", key="user:{user}", tags=tags)(lambda user, team: value)
    arguments = [(number % keys, number % keys % 50) for number in range(calls)]
    names = [load.key(*each) for each in arguments]
    for each in arguments[:keys]:
        load(*each)
    what = f"{type(value).__name__}, {keys:,} keys"

    def turn() -> Results:
        get, began = cache.get, thread_time_ns()
        for user, team in arguments:
            load(user, team)
        middle = thread_time_ns()
        for name in names:
            get(name)
        ended = thread_time_ns()
        assert load.cache_info().misses == keys
        return {f"cached function, {what}": (middle - began) / calls, f"get, {what}": (ended - middle) / calls}

    return turn


def invalidations(entries: int):
    """A contender: a tag with so many entries."""
    cache = Node(maxsize=None)
    for number in range(entries):
        cache.set(number, number, tags=["all"])

    def turn() -> Results:
        began = thread_time_ns()
        for _ in range(1_000):
            cache.invalidate_tags("all")
        return {"invalidate a tag of 100,000 entries": (thread_time_ns() - began) / 1_000}

    return turn


def measure(quick: bool) -> Iterator[Figure]:
    rounds = 5 if quick else 21
    for value in (USER, "Ada"):
        for keys in (500, 20_000) if quick else (500, 20_000, 100_000):
            calls = max(keys, 20_000)
            contenders = {OURS: hits(value, keys, TAGS, calls), "no tags": hits(value, keys, [], calls)}
            yield from take_turns(contenders, rounds if keys <= 20_000 else 5, "ns")
    yield from take_turns({OURS: invalidations(100_000), "of 10": invalidations(10)}, rounds, "ns")
