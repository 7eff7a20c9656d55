"""The CPU of a page with new, expired or deleted rows, beside Redis: `python -m tests.bench.service.ordinary`."""

from __future__ import annotations

import argparse
import random
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from http.client import HTTPConnection
from itertools import count, cycle, islice, product
from statistics import median
from typing import NamedTuple

from tests.bench.processes import TIMEOUT_S
from tests.bench.service.catalog import ON_A_PAGE, SHORT_TTL_S, TTL_S
from tests.bench.service.deployment import SERVERS, Backend, Deployment

_RATE = 100  # requests a second
_CONNECTIONS = 16  # to all hosts, so that each worker gets some
_RECENT = _RATE // 2  # the hits are among so many of the latest products
_LAP = _RATE * SHORT_TTL_S * 5 // 4  # after so many requests, a product with the short TTL has expired
_CASES = ("none", "new keys", "expiry", "delete")
_WAYS = {"FastAPI": ("cached", "cached_many"), "Django": ("cached", "get_many", "get_or_set")}
_GETS, _MGET, _PRODUCTION = "`GET`s", "`MGET`", "`MGET` in production"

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
        self._deletes = case == "delete"
        lap = _LAP if case == "expiry" else 2 * _RECENT if self._deletes else _RECENT
        self._next = _unused_products if case == "new keys" else cycle(list(islice(_unused_products, lap)))
        self._upcoming = next(self._next)
        self.run(lap)

    def run(self, requests: int) -> Cost:
        site = self._site
        self._recent.clear()  # they may have expired during the turns of the others
        with ExitStack() as stack:
            hosts = [url.removeprefix("http://") for url in islice(cycle(site.urls), _CONNECTIONS)]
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
        newest, self._upcoming = self._upcoming, next(self._next)
        change = f"&changed={self._upcoming}" if self._deletes else ""
        products = [newest, *random.choices(self._recent or [newest], k=ON_A_PAGE - 1)]
        self._recent.append(newest)
        cookie = f"sessionid={random.choice(self._site.tokens)}"
        began_s = time.perf_counter()
        link.request("GET", self._path + ",".join(map(str, products)) + change, headers={"Cookie": cookie})
        response = link.getresponse()
        body = response.read()
        if response.status != 200:
            raise SystemExit(f"a request has failed: {body!r}")
        return time.perf_counter() - began_s


def measure(framework: str, hosts: int, chosen: argparse.Namespace) -> Iterator[str]:
    """The rows of the table. The contenders take turns, so that a drift of the machine hits all alike."""
    with ExitStack() as stack:
        deploy = partial(Deployment, stack, framework, hosts=hosts, workers=chosen.workers, fills=False)
        ours, plain, production = map(deploy, Backend)
        ways = [way for way in _WAYS[framework] if way in chosen.ways]
        sites = {way: (ours, way) for way in ways}
        sites |= {_GETS: (plain, "one-by-one"), _MGET: (plain, "batched"), _PRODUCTION: (production, "batched")}
        for case in chosen.cases:
            contenders = {name: Contender(site, way, case) for name, (site, way) in sites.items()}
            requests = chosen.seconds * _RATE
            turns = [{name: each.run(requests) for name, each in contenders.items()} for _ in range(chosen.rounds)]
            for way in ways:
                hits = median(turn[way].hit_ratio for turn in turns)
                rivals = (_GETS, _MGET, _PRODUCTION)
                ratios = [median(turn[way].cpu_s / turn[rival].cpu_s for turn in turns) for rival in rivals]
                ratios.append(median(turn[way].median_s / turn[_MGET].median_s for turn in turns))
                figures = " | ".join(f"{ratio:.1f}" for ratio in ratios)
                yield f"| {framework}, `{way}` | {hosts} | {case} | {100 * hits:.0f} % | {figures} |"


def main() -> None:
    ways = sorted({way for each in _WAYS.values() for way in each})
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, nargs="+", default=[2], help="such as 2 4 8; default: 2")
    parser.add_argument("--workers", type=int, default=2, help="of each host; default: %(default)s")
    parser.add_argument("--frameworks", nargs="+", choices=SERVERS, default=[*SERVERS])
    parser.add_argument("--ways", nargs="+", choices=ways, default=ways, help="how a page reads its rows")
    parser.add_argument("--cases", nargs="+", choices=_CASES, default=_CASES, help="why a row is missed")
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument("--seconds", type=int, default=2, help="of each run; default: %(default)s")
    chosen = parser.parse_args()
    ratios = f"CPU, to {_GETS} | CPU, to {_MGET} | CPU, to {_PRODUCTION} | median time, to {_MGET}"
    print(f"| rows by | hosts | misses | hits | {ratios} |", "|---" * 8 + "|", sep="\n")
    for framework, hosts in product(chosen.frameworks, chosen.hosts):
        print(*sorted(measure(framework, hosts, chosen), key=lambda row: row.split("|")[1]), sep="\n", flush=True)


if __name__ == "__main__":
    main()
