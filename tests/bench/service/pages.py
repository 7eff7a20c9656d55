"""The latency and the CPU of a page on a real site, beside a remote Redis: `python -m tests.bench.service.pages`.

A page reads the visitor's session, and ten of 50,000 rows by Zipf's law. With misses, one of the ten is new, has
expired or was deleted. Two of five pages extend a session, as with sessions of 30 minutes and two clicks a minute.

The hosts reach each other and Redis through a delayed network. At the end of each case, Redis moves to another region.
"""

import argparse
import random
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from itertools import count, cycle, islice, product
from statistics import mean, median, quantiles
from typing import NamedTuple

from tests.bench.processes import TIMEOUT_S
from tests.bench.service import states
from tests.bench.service.catalog import ON_A_PAGE, SHORT_TTL_S, TTL_S, popular
from tests.bench.service.deployment import SERVERS, Backend, Deployment
from tests.bench.service.network import Network, delay_for, pings_s

_RATE = 100  # requests a second
_CONNECTIONS = 16  # to all hosts, so that each worker gets some
_FAR_REQUESTS = 9  # their time is nearly all delay, so it hardly varies
# The requests that warm up each case, and the products that it misses in turn. So a short TTL ends within a lap.
_LAPS = dict.fromkeys(("hits", "new", "delete", "log-in"), _RATE // 2) | {"expiry": _RATE * SHORT_TTL_S * 5 // 4}
_WAYS = {"FastAPI": ("cached", "cached_many"), "Django": ("get_many", "cached", "get_or_set")}  # the first is the usual
_RIVALS = {
    "MGET": (Backend.PLAIN_REDIS, "batched"),
    "GETs": (Backend.PLAIN_REDIS, "one-by-one"),
    "production": (Backend.PRODUCTION_REDIS, "batched"),
}
_COLUMNS = [
    *("rows by", "hosts", "state", "request", "loads", "round trips to the replica"),
    *("median, ms", "on a near Redis", "ratio", "on a far Redis", "p99, ms", "on a near Redis", "CPU, ms", "ratio"),
]

# A session is extended once in a 30th of its TTL. With a sixth of the guide's TTL, a run waits only ten seconds.
_SESSION_TTL_S = 300
_EXTENDED_AFTER_S = _SESSION_TTL_S / 30
_CLICKS = 2.5  # of a visitor, for each extension
_VISITORS = round(1.2 * _EXTENDED_AFTER_S * _RATE / _CLICKS)  # so that none returns before an extension is due

_unused_products = count(20_000_000)


class Turn(NamedTuple):
    """What a request has taken in some seconds of one contender."""

    cpu_s: float  # of all processes, with their idle time
    times_s: list[float]  # of each request
    loads: float
    round_trips: float


class Crowd:
    """The logged-in visitors of a site. They come in turn, and the first click of each extends the session."""

    def __init__(self, site: Deployment) -> None:
        self.site = site
        self._tokens = cycle(site.log_in(_VISITORS))

    def clicks(self, requests: int) -> list[str]:
        """The token of each of the next requests."""
        present = list(islice(self._tokens, round(requests / _CLICKS)))
        tokens = list(islice(cycle(present), requests))
        random.shuffle(tokens)
        return tokens


class Contender:
    """One way to read the rows of a page. Each request misses one product in the way of `case`."""

    def __init__(self, crowd: Crowd, way: str, *, case: str, state: str, rows: range) -> None:
        self.site = crowd.site
        self._crowd = crowd
        self._way = way
        self._case = case
        self._state = state
        self._rows = rows
        self._missed = _unused_products if case == "new" else cycle(list(islice(_unused_products, _LAPS[case])))
        self._upcoming = next(self._missed)
        self.run(_LAPS[case])

    def run(self, requests: int) -> Turn:
        site = self.site
        with ExitStack() as stack:
            hosts = [url.removeprefix("http://") for url in islice(cycle(site.urls), max(_CONNECTIONS, len(site.urls)))]
            links = [stack.enter_context(closing(HTTPConnection(host, timeout=TIMEOUT_S))) for host in hosts]
            loads_before = site.loads()
            trips_before = site.round_trips()
            before_s = site.cpu_s()
            due_s = time.monotonic()
            times = []
            for link, token in zip(cycle(links), self._crowd.clicks(requests)):
                due_s += random.uniform(0, 2 / _RATE)
                time.sleep(max(0, due_s - time.monotonic()))
                times.append(self._request(link, token))
                if self._state == "full" and len(times) % (_RATE // 10) == 0:
                    states.overwrite_some(site, self._way)
            cpu_s = site.cpu_s() - before_s
        loads = site.loads() - loads_before
        return Turn(cpu_s / requests, times, loads / requests, (site.round_trips() - trips_before) / requests)

    def _next_path(self) -> str:
        if self._case == "log-in":
            return "/log-in"
        products = popular(ON_A_PAGE, self._rows)
        if self._case != "hits":
            products[0] = self._upcoming
            self._upcoming = next(self._missed)
        ttl_s = SHORT_TTL_S if self._case == "expiry" else TTL_S
        change = f"&changed={self._upcoming}" if self._case == "delete" else ""
        return f"/chosen?way={self._way}&ttl={ttl_s}&products={','.join(map(str, products))}{change}"

    def _request(self, link: HTTPConnection, token: str) -> float:
        path = self._next_path()
        began_s = time.perf_counter()
        link.request("GET", path, headers={} if self._case == "log-in" else {"Cookie": f"sessionid={token}"})
        response = link.getresponse()
        body = response.read()
        if response.status != 200:
            raise SystemExit(f"a request has failed: {body!r}")
        return time.perf_counter() - began_s


def take_turns(contenders: list[Contender], rounds: int, requests: int) -> list[list[Turn]]:
    """The turns of each contender. They alternate, so that a drift of the machine hits all alike.

    A site leaves work for later, such as extensions and saves. So a turn is also charged with what its site takes
    beyond its idle CPU during the next turn. Two contenders in a row must therefore have different sites.
    """
    idle_shares = _idle_shares({each.site for each in contenders})
    turns: dict[Contender, list[Turn]] = {each: [] for each in contenders}
    order = contenders * rounds
    turn = order[0].run(requests)
    for contender, following in zip(order, [*order[1:], None], strict=True):
        site = contender.site
        before_s = site.cpu_s()
        began_s = time.monotonic()
        next_turn = following.run(requests) if following else time.sleep(requests / _RATE)
        later_s = site.cpu_s() - before_s - idle_shares[site] * (time.monotonic() - began_s)
        turns[contender].append(turn._replace(cpu_s=turn.cpu_s + later_s / requests))
        turn = next_turn
    return list(turns.values())


def _idle_shares(sites: set[Deployment]) -> dict[Deployment, float]:
    """The share of a core that each site takes without requests."""
    seconds = 2
    time.sleep(seconds / 2)
    before_s = {site: site.cpu_s() for site in sites}
    time.sleep(seconds)
    return {site: (site.cpu_s() - before_s[site]) / seconds for site in sites}


def figures(ours: list[Turn], near: list[Turn], far: Turn) -> list[str]:
    """The cells of a row of the table. A time is of all rounds together, and the CPU's ratio is their median."""
    own_ms, near_ms = ([1_000 * each for turn in turns for each in turn.times_s] for turns in (ours, near))
    numbers = [
        mean(turn.loads for turn in ours),
        mean(turn.round_trips for turn in ours),
        median(own_ms),
        median(near_ms),
        median(own_ms) / median(near_ms),
        1_000 * median(far.times_s),
        quantiles(own_ms, n=100)[-1],
        quantiles(near_ms, n=100)[-1],
        1_000 * median(turn.cpu_s for turn in ours),
        median(own.cpu_s / other.cpu_s for own, other in zip(ours, near, strict=True)),
    ]
    return [f"{number:.2f}" for number in numbers]


def measure(framework: str, way: str, hosts: int, state: str, chosen: argparse.Namespace) -> Iterator[list[str]]:
    """The rows of the table for one set-up, in which both sites are new."""
    rows = range(chosen.rows)
    variables = {"SITE_SESSION_TTL_S": str(_SESSION_TTL_S)}
    if not chosen.fixed_sessions:
        variables["SITE_SAVES_EVERY_REQUEST"] = "1"
    with ExitStack() as stack:
        options = {"hosts": hosts, "workers": chosen.workers, "follows": chosen.follow, "variables": variables}
        crowds = []
        for backend, its_way in (Backend.CRDTCACHE, way), _RIVALS[chosen.redis]:
            network = Network(stack, chosen.delay_s)
            site = Deployment(stack, framework, backend, fills=False, route=network.to, **options)
            states.import_rows(site, its_way, rows, state)
            if backend is Backend.CRDTCACHE:
                states.enter(site, state)
            crowds.append((Crowd(site), its_way))
        time.sleep(_EXTENDED_AFTER_S)
        for case in chosen.cases:
            ours, redis = (Contender(*each, case=case, state=state, rows=rows) for each in crowds)
            turns = take_turns([ours, redis], chosen.rounds, chosen.seconds * _RATE)
            with network.stretched(chosen.far_ms / 1_000):
                far = redis.run(_FAR_REQUESTS)
            yield [f"{framework}, `{way}`", str(hosts), state, case, *figures(*turns, far)]


def _parser() -> argparse.ArgumentParser:
    ways = sorted({way for each in _WAYS.values() for way in each})
    explained = "; ".join(f"{name}: {meaning}" for name, meaning in states.STATES.items())
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--frameworks", nargs="+", choices=SERVERS, default=["FastAPI"], help="default: FastAPI")
    add("--ways", nargs="+", choices=ways, help="how a page reads; default: cached in FastAPI, get_many in Django")
    add("--cases", nargs="+", choices=_LAPS, default=["hits", "new", "delete", "log-in"], help="default: not expiry")
    add("--redis", choices=_RIVALS, default="MGET", help="production: MGET, with TLS, a replica and append-only files")
    add("--near-ms", type=float, default=0.5, help="the round trip within the region; default: %(default)s")
    add("--far-ms", type=float, default=70, help="the round trip to the other region; default: %(default)s")
    add("--states", nargs="+", choices=states.STATES, default=["restarted"], help=f"{explained}; default: restarted")
    add("--hosts", type=int, nargs="+", default=[2], help="such as 2 8 16; default: 2")
    add("--workers", type=int, default=2, help="of each host; default: %(default)s")
    add("--follow", action="store_true", help="the web hosts only follow two `crdtcache serve`, which never restart")
    add("--fixed-sessions", action="store_true", help="Django without SESSION_SAVE_EVERY_REQUEST, on Redis too")
    add("--rows", type=int, default=50_000, help="default: %(default)s")
    add("--rounds", type=int, default=3, help="default: %(default)s")
    add("--seconds", type=int, default=2, help="of each turn; default: %(default)s")
    return parser


def main() -> None:
    chosen = _parser().parse_args()
    chosen.delay_s = delay_for(chosen.near_ms / 1_000)
    print(f"A round trip within the region takes {1_000 * median(pings_s(chosen.delay_s)):.2f} ms.\n")
    print(f"| {' | '.join(_COLUMNS)} |", "|---" * len(_COLUMNS) + "|", sep="\n")
    for framework in chosen.frameworks:
        ways = [way for way in _WAYS[framework] if way in chosen.ways] if chosen.ways else _WAYS[framework][:1]
        for way, hosts, state in product(ways, chosen.hosts, chosen.states):
            for row in measure(framework, way, hosts, state, chosen):
                print(f"| {' | '.join(row)} |", flush=True)


if __name__ == "__main__":
    main()
