"""What the project wants: upper bounds of ratios, by what is measured and the peer that it is compared with."""

from __future__ import annotations

from typing import NamedTuple

from tests.bench import write_rate
from tests.bench.measure import Figure
from tests.bench.regions import names
from tests.bench.write_delay import CASES, SETUPS


class Goal(NamedTuple):
    """`must` is the least that is wanted, and `aim` is where the project wants to be.

    `title`: its row in the headline table, if it has one. `absolute`: the bounds are of the figure, not of the ratio.
    """

    must: float
    aim: float
    title: str = ""
    absolute: bool = False

    def value(self, figure: Figure) -> float | None:
        """What is compared with the bounds. None if the peer did not run."""
        return figure.ours if self.absolute else figure.ratio

    def verdict(self, value: float) -> str:
        return "**not met**" if value > self.must else "aim met" if value <= self.aim else "met"


GOALS = {
    ("hit of a text", "cachebox"): Goal(1.4, 0.9, "`get` of a text"),
    ("hit of a dict", "cachebox"): Goal(3.5, 1.5, "`get` of a small dict, a fresh copy"),
    ("miss", "cachebox"): Goal(3.0, 1.0, "`get` that misses"),
    ("write of a text", "cachebox"): Goal(3.0, 1.0, "`cache[key] = text`"),
    ("write of a dict", "cachetools"): Goal(0.8, 0.4, "`set` of a dict"),
    ("write that evicts", "cachetools"): Goal(0.7, 0.3, "`set` that evicts"),
    ("hit of a cached function", "cachebox"): Goal(0.8, 0.4, "hit of `cached`"),
    ("Django's hit", "LocMemCache"): Goal(0.5, 0.2, "Django's `get`"),
    ("new text until visible", "redis"): Goal(0.4, 0.2, "one of many writes, until visible at a peer"),
    ("set to visible, p50", "redis"): Goal(1.0, 0.6, "a single write, until visible at a peer, p50"),
    ("fill", "redis"): Goal(2.5, 1.0, "filling a new peer"),
    ("an entry with ttl, beside key and value", "cachebox"): Goal(120, 90, "bytes of an entry", absolute=True),
    ("set with peer, disk and subscriber", "plain node"): Goal(3.0, 1.5, "`set` with a peer, `path=` and a subscriber"),
    ("the subscriber hears other keys", "plain node"): Goal(3.0, 1.5, "the same, with a subscriber of other keys"),
    ("hit in a follower", "plain node"): Goal(1.1, 1.0, "hit in a follower"),
    ("the fallback's worst row", "0.2.0"): Goal(1.0, 0.8, "the Python table, in its worst row"),
    ("bytes per byte of random bytes", "redis"): Goal(1.1, 1.05, absolute=True),
    ("bytes per byte of JSON", "redis"): Goal(0.5, 0.4, absolute=True),
    ("bytes per byte of pages", "redis"): Goal(0.5, 0.3, absolute=True),
    ("bytes per byte of a touched value", "redis"): Goal(0.1, 0.05, absolute=True),
    ("copies for a new region of 3", "redis"): Goal(1.2, 1.05, absolute=True),
    ("a page until visible, p50", "redis"): Goal(1.2, 1.0),
    ("`get` of 200 rows with UUID, datetime and Decimal, in a loop", "Redis and pickle"): Goal(0.25, 0.1),
    ("`get` of 200 pydantic models, in a loop", "Redis and pickle"): Goal(0.3, 0.15),
    ("`set` of 200 rows with UUID, datetime and Decimal, in a loop, no peer", "Redis and pickle"): Goal(0.6, 0.2),
    ("`get` in a worker, Zipf over 90,000 keys, in a loop", "Redis"): Goal(0.03, 0.01),
    ("single `set` with 4 peers, in the caller", "redis-py"): Goal(1.9, 1),
    ("single `set`, in one receiving process", "Redis"): Goal(0.7, 0.4),
    ("single `set`, in all 5 replicas", "Redis"): Goal(4.4, 2.5),
    ("miss of a cached function, in a loop", "cachebox"): Goal(10, 4),
    ("`set` after a namespace was cleared, in a loop", "the same before"): Goal(1.5, 1),
    ('hit of `cached(key="user:{user_id}")`, in a loop', "the same without `key=`"): Goal(1.3, 1),
    ("a page of Wagtail with 20 renditions, in a worker", "the same on Redis"): Goal(1.0, 0.8),
    ("get dict, to change it", "cachetools"): Goal(0.3, 0.15),
    ("new dict with ttl until visible", "redis"): Goal(1.0, 0.4),
    ("the same p99, 5,000 sets/s beside", "redis"): Goal(1.5, 1.0),
    ("CPU of the writer for a new text", "prototype"): Goal(1.5, 1.1),
    ("Django get dict", "redis"): Goal(0.05, 0.02),
    ("Django delete, confirmed", "redis"): Goal(3.0, 1.5),
    ("get, str, 500 keys", "no tags"): Goal(3.0, 1.5),
    ("get, str, 20,000 keys", "no tags"): Goal(3.0, 1.5),
    ("1 kB from the disk", "diskcache"): Goal(4.0, 2.0),
    ("50 texts of 20 kB from the store", "redis"): Goal(3.0, 1.5),
    ("50 lists of rows, 20 kB, from the store", "redis"): Goal(3.0, 1.5),
    ("Zipf, lru, 5,000 values", "libcachesim"): Goal(1.005, 1.0),
    ("Zipf, sieve, 5,000 values", "libcachesim"): Goal(1.001, 1.0),
    ("Zipf and scans, lru, 5,000 values", "libcachesim"): Goal(1.003, 1.0),
    ("Zipf and scans, sieve, 5,000 values", "libcachesim"): Goal(1.001, 1.0),
    ("drifting Zipf, lru, 5,000 values", "libcachesim"): Goal(1.003, 1.0),
    ("drifting Zipf, sieve, 5,000 values", "libcachesim"): Goal(1.001, 1.0),
}

GOALS |= {
    (names.PAGE, names.REPLICAS): Goal(0.75, 0.55),
    (names.CPU, names.REPLICAS): Goal(1.9, 1.0),
    **{(f"{write_rate.CPU}; {setup}", write_rate.RELEASE): Goal(0.5, 0.33) for setup in SETUPS},
    (names.MEAN, names.REPLICAS): Goal(1.0, 0.95),
    (names.RECIPE_MEAN, names.REPLICAS): Goal(0.88, 0.8),
    (names.P99, names.REPLICAS): Goal(1.05, 1.0),
    (names.FIRST_P99, names.REPLICAS): Goal(1.15, 1.0),
    (names.WRITE, names.REPLICAS): Goal(0.6, 0.6),
    (names.LOG_IN, names.REPLICAS): Goal(0.15, 0.15),
    (names.QUERIES, names.REPLICAS): Goal(1.0, 0.85),
    (names.BYTES, names.REPLICAS): Goal(1.4, 1.0),
    (names.STALE_MS, names.REPLICAS): Goal(110, 110, absolute=True),  # the longest one-way delay, and 20 ms
    **{
        (stale, names.REPLICAS): Goal(0, 0, absolute=True)
        for stale in (names.STALE_TRACE, names.STALE_HOT, names.STALE_LOADS, names.STALE_CHANGES)
    },
}

_REQUESTS = {  # the musts with one replica per host and with one in each worker, and the aim of both
    "`fetch` of an absent key": (0.3, 0.3, 0.1),
    "a sliding session": (1.2, 1.0, 0.5),
    "Django's session, saved at each request": (1.0, 1.0, 0.6),
    "a cached `TemplateResponse` of 500 kB": (1.0, 1.0, 1.0),
    "a cached function with a tag, 90 % hits": (1.3, 1.0, 0.6),
    "the same, if the function takes 15 ms": (2.2, 2.2, 1.0),
    "a lock: confirmed `add`, and `delete`": (8, 8, 4),
    "a rate limit by `incr`": (4.5, 6.3, 3),
    "`limits` with `slack=0.25`, clients far below their limit": (0.7, 0.7, 0.4),
    "`limits` with `slack=0.25`, clients far below their limit: writes": (0, 0, 0),
    "the same, clients that use 10 of 100: writes": (0.03, 0.03, 0.01),
    "the same, a client over its limit": (0.7, 0.7, 0.4),
    "the same, a client over its limit: writes": (0, 0, 0),
    "requests without a cache call": (5, 6, 2),
}
GOALS |= {
    (f"{row}; {setup}", "redis"): Goal(must, aim)
    for row, (*musts, aim) in _REQUESTS.items()
    for setup, must in zip(("one replica per host", "a replica in each worker"), musts, strict=True)
}
for _setup, _p50, _p99 in zip(SETUPS, (Goal(4, 2), Goal(3, 1)), (Goal(10, 3), Goal(40, 3)), strict=True):
    GOALS |= {(f"{case}, p50; {_setup}", "redis"): _p50 for case in CASES}
    GOALS[f"4 busy readers, p99; {_setup}", "redis"] = _p99
