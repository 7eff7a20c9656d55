"""The CPU of a page whose misses are new or expired keys, beside Redis: `python -m tests.bench.service.ordinary`."""

from __future__ import annotations

import argparse
import random
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import count, cycle, islice
from statistics import median
from typing import NamedTuple

from tests.bench.processes import TIMEOUT_S
from tests.bench.service.catalog import ON_A_PAGE, SHORT_TTL_S, TTL_S
from tests.bench.service.deployment import SERVERS, Deployment

_RATE = 100  # requests a second
_CONNECTIONS = 8  # to each host, so that both of its workers get some
_RECENT = _RATE // 2  # the hits are among so many of the latest products
_LAP = _RATE * SHORT_TTL_S * 5 // 4  # after so many requests, a product with the short TTL has expired
_CASES = ("none", "new keys", "expiry")
_WAYS = {"FastAPI": ("cached", "cached_many"), "Django": ("cached", "get_many", "get_or_set")}
_RIVALS = ("one-by-one", "batched")

_unused_products = count()


class Cost(NamedTuple):
    """What a request takes."""

    cpu_s: float  # of all processes, with their idle time
    median_s: float
    hit_ratio: float


class Contender:
    """One way to read the rows of a page. Each request misses one product in the way of `case`."""

    def __init__(self, site: Deployment, way: str, case: str) -> None:
        self._site = site
        self._path = f"/chosen?way={way}&ttl={SHORT_TTL_S if case == 'expiry' else TTL_S}&products="
        self._recent: deque[int] = deque(maxlen=_RECENT)
        lap = _LAP if case == "expiry" else _RECENT
        self._next = _unused_products if case == "new keys" else cycle(list(islice(_unused_products, lap)))
        self.run(lap)

    def run(self, requests: int) -> Cost:
        site = self._site
        self._recent.clear()  # they may have expired during the turns of the others
        with ExitStack() as stack:
            hosts = [url.removeprefix("http://") for url in site.urls * _CONNECTIONS]
            links = [stack.enter_context(closing(HTTPConnection(host, timeout=TIMEOUT_S))) for host in hosts]
            loads_before = site.loads()
            before_s = site.cpu_s()
            due_s = time.monotonic()
            times = []
            for link in islice(cycle(links), requests):
                due_s += random.uniform(0, 2 / _RATE)
                time.sleep(max(0, due_s - time.monotonic()))
                times.append(self._request(link))
            cpu_s = site.cpu_s() - before_s
        return Cost(cpu_s / requests, median(times), 1 - (site.loads() - loads_before) / (ON_A_PAGE * requests))

    def _request(self, link: HTTPConnection) -> float:
        newest = next(self._next)
        products = [newest, *random.choices(self._recent or [newest], k=ON_A_PAGE - 1)]
        self._recent.append(newest)
        cookie = f"sessionid={random.choice(self._site.tokens)}"
        began_s = time.perf_counter()
        link.request("GET", self._path + ",".join(map(str, products)), headers={"Cookie": cookie})
        response = link.getresponse()
        body = response.read()
        if response.status != 200:
            raise SystemExit(f"a request has failed: {body!r}")
        return time.perf_counter() - began_s


def measure(framework: str, rounds: int, seconds: int) -> Iterator[str]:
    """The rows of the table. The contenders take turns, so that a drift of the machine hits all alike."""
    with ExitStack() as stack:
        sites = dict.fromkeys(_WAYS[framework], Deployment(stack, framework, fills=False))
        sites |= dict.fromkeys(_RIVALS, Deployment(stack, framework, on_redis=True, fills=False))
        for case in _CASES:
            contenders = {way: Contender(site, way, case) for way, site in sites.items()}
            turns = [{way: each.run(seconds * _RATE) for way, each in contenders.items()} for _ in range(rounds)]
            for way in _WAYS[framework]:
                hits = median(turn[way].hit_ratio for turn in turns)
                ratios = [median(turn[way].cpu_s / turn[rival].cpu_s for turn in turns) for rival in _RIVALS]
                ratios.append(median(turn[way].median_s / turn["batched"].median_s for turn in turns))
                figures = " | ".join(f"{ratio:.1f}" for ratio in ratios)
                yield f"| {framework}, `{way}` | {case} | {100 * hits:.0f} % | {figures} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument("--seconds", type=int, default=2, help="of each run; default: %(default)s")
    chosen = parser.parse_args()
    print("| rows by | misses | hits | CPU, to `GET`s | CPU, to `MGET` | median time, to `MGET` |")
    print("|---|---|---|---|---|---|")
    for framework in SERVERS:
        print(*sorted(measure(framework, chosen.rounds, chosen.seconds), key=lambda row: row.split("|")[1]), sep="\n")


if __name__ == "__main__":
    main()
