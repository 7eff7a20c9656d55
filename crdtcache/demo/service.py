"""One service of the demo: a process with a `Node` that does real work.

Requests ask for the analysis of a standard library module, which `@cache.cached(ttl=...)` keeps. The service also
writes and deletes reviews of modules, and writes probes whose delivery the other services time. At the end, a
burst overloads a link, and a crawler overfills the cache (`traffic`).

Decision: the analysis runs in a worker thread, because the requests and the node share one event loop. The interpreter
switches threads every half millisecond, so the analysis delays neither of them much.
"""

import logging
import random
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import trio

from crdtcache import Node
from crdtcache.demo.processes import commands, run_child, say
from crdtcache.demo.traffic import MAX_BYTES, MAXSIZE, OVERLOAD, PAGE, Crawl, Overload, Zipf, review_pools
from crdtcache.demo.verdict import PROBE, Witness, honours
from crdtcache.demo.workload import analyse, standard_modules

_REPORT_EVERY = 0.5  # seconds
_POLL_EVERY = 0.01  # seconds between checks of whether the awaited writes have arrived
_PROBE_SLOTS = 16
_ANALYSIS = "analysis:"


@dataclass(frozen=True, slots=True)
class ServiceSettings:
    """The conductor's settings for one service; rates are per second."""

    name: str
    region: str
    cluster: str
    peers: list[str]
    advertise: str
    seed: int
    ttl: float = 20.0
    requests: float = 40.0
    reviews: float = 3.0
    probes: float = 5.0


class _ServiceProcess:
    """The node, its traffic, and the answers to the conductor."""

    def __init__(self, settings: ServiceSettings, cache: Node[str, Any]) -> None:
        self.counts = {"requests": 0, "hits": 0, "shared": 0, "saved_us": 0, "worked_us": 0}
        self.witness = Witness(lambda key: key.startswith((_ANALYSIS, PAGE, OVERLOAD)))
        self._settings = settings
        self._cache = cache
        self._rng = random.Random(f"{settings.seed}/{settings.name}")
        self._modules = standard_modules()
        self._zipf = Zipf(list(self._modules), settings.seed)
        self._pools = review_pools(list(self._modules), settings.seed)
        # Marks the results that this process computes. The time tells it from an earlier process of the same name.
        self._me = f"{settings.name}@{time.time_ns():x}"
        self.crawl = Crawl(cache, self._me)
        self.overload = Overload(cache)
        self._written = 0
        self._worked = 0
        self._missing: dict[str, list[str]] = {}
        self._analysis = cache.cached(ttl=settings.ttl, key=_ANALYSIS + "{module}")(self._work)
        cache.on("set", "deleted", "overwritten", call=self.witness)

    async def _work(self, module: str) -> dict[str, Any]:
        """The slow function with cached results."""
        self._worked += 1
        result = await trio.to_thread.run_sync(analyse, module, self._modules[module])
        result["by"] = self._me
        self.counts["worked_us"] += result["took_us"]
        return result

    async def _request(self) -> None:
        module, worked, began = self._zipf.draw(self._rng), self._worked, time.perf_counter_ns()
        result = await self._analysis(module)
        self.counts["requests"] += 1
        if self._worked == worked:
            self.counts["hits"] += 1
            self.counts["shared"] += result["by"] != self._me
            self.counts["saved_us"] += max(0, result["took_us"] - (time.perf_counter_ns() - began) // 1000)

    async def _review(self) -> None:
        key = self._rng.choice(self._pools.steady)
        self._write("delete" if self._rng.random() < 0.15 else "set", key)

    async def _probe(self) -> None:
        self._written += 1
        self._cache.set(f"{PROBE}{self._settings.name}:{self._written % _PROBE_SLOTS}", time.monotonic_ns())

    def _write(self, what: str, key: str) -> None:
        if what == "delete":
            self._cache.delete(key)
            return
        self._written += 1
        self._cache.set(key, {"by": self._me, "number": self._written, "verdict": self._rng.choice(("ok", "rework"))})

    async def traffic(self) -> None:
        """Requests, reviews and probes until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._pace, self._request, self._settings.requests)
            nursery.start_soon(self._pace, self._review, self._settings.reviews)
            nursery.start_soon(self._pace, self._probe, self._settings.probes)

    async def _pace(self, step: Callable[[], Awaitable[None]], rate: float) -> None:
        """Run `step` at random times, `rate` times per second on average. Skips steps if it is far behind."""
        due = trio.current_time()
        while True:
            due = max(due + self._rng.expovariate(rate), trio.current_time() - 0.5)
            await trio.sleep_until(due)
            await step()

    async def perform(self, steps: list[list[str]], seconds: float) -> float:
        """Make the writes and deletes in `steps`, spread over `seconds`. Returns the monotonic time at the end."""
        for number, (what, key) in enumerate(steps, 1):
            self._write(what, key)
            await trio.sleep(seconds / len(steps) if number < len(steps) else 0)
        return time.monotonic()

    async def until_met(self, count: int) -> float:
        """Wait until `count` other members are connected and this node has all their entries."""
        await self._cache.aready(None, min_peers=count)
        return time.monotonic()

    async def until_reached(self, target: dict[str, list[str]]) -> float:
        """Wait until this node has all changes in `target` (key -> version, kind). Returns the monotonic time then."""
        self._missing = dict(target)
        at = time.monotonic()
        while True:
            for key, (version, kind) in list(self._missing.items()):
                if honours(kind, version, self._shown(key)):
                    del self._missing[key]
                    at = time.monotonic()
            if not self._missing:
                return at
            await trio.sleep(_POLL_EVERY)

    def waive(self, keys: list[str]) -> None:
        """Stop waiting for `keys` in `until_reached`. They have changed again, so the awaited write may never show."""
        for key in keys:
            self._missing.pop(key, None)

    def _shown(self, key: str) -> str | None:
        version = self._cache.version(key)
        return None if version is None else str(version)

    def _met(self) -> int:
        return sum(peer.connected for peer in self._cache.peers)

    def report(self) -> dict[str, Any]:
        """The report for the conductor: the current counts, keys, peers and digest, and the events since the last."""
        stats = self._cache.stats()
        dropped = {name: stats[name] for name in ("evicted", "forgotten")}
        return {
            "say": "report",
            "counts": {**self.counts, **self.crawl.counts, **dropped, "overwritten": self.witness.overwritten},
            "keys": len(self._cache),
            "peers": self._met(),
            "digest": f"{self._cache.digest():016x}",
            **self.witness.take(),
        }

    def final(self) -> dict[str, Any]:
        """Every visible key with its version."""
        states = {key: str(version) for key in self._cache if (version := self._cache.version(key)) is not None}
        return {"states": states}


class _Orders:
    """Carries out the conductor's orders: quick ones at once, the others in tasks that answer when done."""

    def __init__(self, service: _ServiceProcess, nursery: trio.Nursery) -> None:
        self._service = service
        self._nursery = nursery
        self._traffic = trio.CancelScope()
        self._idle = trio.Event()
        self._idle.set()

    async def obey(self, order: dict[str, Any]) -> None:
        """Carry out `order`. Every order except "waive" gets one answer, with its id."""
        service, number = self._service, order["id"]
        match order["do"]:
            case "meet":
                self._later(number, service.until_met, order["peers"])
            case "work":
                self._begin(number, service.traffic)
            case "overload":
                self._later(number, getattr(service.overload, order["step"]))
            case "arrivals":
                say({"id": number, **await service.overload.arrivals(order["seconds"])})
            case "log in":
                self._later(number, partial(service.crawl.log_in, writes=order["writes"]))
            case "crawl":
                service.crawl.read()
                self._begin(number, partial(service.crawl.run, order["rate"]))
            case "pause":
                self._traffic.cancel()
                await self._idle.wait()  # answer only after the traffic has made its last write
                say({"id": number, "at": time.monotonic()})
            case "perform":
                self._later(number, service.perform, order["steps"], order["seconds"])
            case "reach":
                self._later(number, service.until_reached, order["target"])
            case "waive":
                service.waive(order["keys"])
            case "report":
                say({"id": number, **service.report()})
            case "final":
                say({"id": number, **service.report(), **service.final()})
            case other:
                raise ValueError(f"service: no order {other!r}")

    def _later(self, number: int, step: Callable[..., Awaitable[float]], *arguments: object) -> None:
        async def run() -> None:
            say({"id": number, "at": await step(*arguments)})

        self._nursery.start_soon(run)

    def _begin(self, number: int, traffic: Callable[[], Awaitable[None]]) -> None:
        """Run `traffic` until the order "pause"."""
        self._traffic, self._idle = scope, idle = trio.CancelScope(), trio.Event()

        async def run() -> None:
            with scope:
                await traffic()
            idle.set()

        self._nursery.start_soon(run)
        say({"id": number})


async def _run() -> None:
    arriving = commands()
    start = await anext(arriving, None)
    if start is None:
        return  # the conductor ended before it sent the settings
    settings = ServiceSettings(**start["settings"])
    cache: Node[str, Any] = Node(
        settings.peers,
        cluster=settings.cluster,
        region=settings.region,
        name=settings.name,
        listen="127.0.0.1:0",
        advertise=settings.advertise,
        maxsize=MAXSIZE,
        max_bytes=MAX_BYTES,
    )
    service = _ServiceProcess(settings, cache)
    async with cache, trio.open_nursery() as nursery:
        status = cache.status()
        say({"id": start["id"], "port": int(status["address"].rpartition(":")[2]), "origin": status["origin"]})
        nursery.start_soon(_report_for_ever, service)
        orders = _Orders(service, nursery)
        async for order in arriving:
            await orders.obey(order)
        nursery.cancel_scope.cancel()


async def _report_for_ever(service: _ServiceProcess) -> None:
    while True:
        await trio.sleep(_REPORT_EVERY)
        say(service.report())


def main() -> int:
    """The service process; ends when the conductor closes its stdin or is gone."""
    logging.basicConfig(level=logging.INFO, stream=sys.stderr, format="%(asctime)s %(levelname)s %(message)s")
    sys.setswitchinterval(0.0005)
    return run_child(_run)
