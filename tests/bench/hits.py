"""The lookups that miss, beside those of the reference simulator libcachesim on the same traces.

After a miss, the value is stored, as a cached function does it. `maxsize` up to 1,000 keeps the exact order of use, and
a larger one two generations. So both are measured.
"""

import random
from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import accumulate

from crdtcache import Node
from tests.bench.measure import OURS, Figure, Results, take_turns

KEYS = 20_000
SCAN = 2_000  # keys that a job reads once


def popular(lookups: int) -> list[int]:
    """Keys of Zipf's popularity: the second key half as often as the first, the third a third as often."""
    rng = random.Random(1)
    steps = list(accumulate(1 / (i + 1) for i in range(KEYS)))
    return [bisect_left(steps, rng.random() * steps[-1]) for _ in range(lookups)]


def scanned(lookups: int) -> list[int]:
    """The same, while a job reads many other keys once, a fifth of the time."""
    trace, fresh = popular(lookups), KEYS
    for begin in range(0, lookups - SCAN, 5 * SCAN):
        trace[begin : begin + SCAN] = range(fresh, fresh + SCAN)
        fresh += SCAN
    return trace


def drifting(lookups: int) -> list[int]:
    """The same, while other keys become the popular ones."""
    return [key + number // 20 for number, key in enumerate(popular(lookups))]


TRACES = {"Zipf": popular, "Zipf and scans": scanned, "drifting Zipf": drifting}


def missed_here(trace: list[int], maxsize: int, policy: str) -> int:
    """The misses of a node."""
    cache, count = Node(maxsize=maxsize, policy=policy), 0
    for key in trace:
        if cache.get(key) is None:
            count += 1
            cache[key] = True
    return count


def missed_there(trace: list[int], maxsize: int, policy: str) -> int:
    """The misses of libcachesim."""
    from libcachesim import LRU, Request, Sieve

    cache, request, count = {"lru": LRU, "sieve": Sieve}[policy](maxsize), Request(), 0
    for key in trace:
        request.obj_id = key
        count += not cache.get(request)
    return count


def measure(quick: bool) -> Iterator[Figure]:
    """A row for each trace, policy and size."""
    lookups = 100_000 if quick else 500_000
    for name, make in TRACES.items():
        trace = make(lookups)

        def compared(policy: str, maxsize: int, trace: list[int] = trace, name: str = name) -> list[Figure]:
            measured = f"{name}, {policy}, {maxsize:,} values"

            def turn(missed: Callable[[list[int], int, str], int]) -> Results:
                return {measured: 100 * missed(trace, maxsize, policy) / lookups}

            return take_turns(
                {OURS: lambda: turn(missed_here), "libcachesim": lambda: turn(missed_there)}, 1, "% missed"
            )

        for policy in ("lru", "sieve"):
            for maxsize in (500, 5_000):
                yield from compared(policy, maxsize)
