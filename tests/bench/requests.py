"""The CPU time of whole requests in all processes of a service, beside the same service on Redis. It needs Linux.

Six workers share 100 requests a second, which arrive at random. The set-ups take turns with the same requests. What a
set-up takes while its requests do nothing is subtracted, and has a row of its own.
"""

from __future__ import annotations

import gc
import logging
import multiprocessing
import os
import random
import signal
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, suppress
from itertools import product
from statistics import median
from typing import Any

from django.core.cache import caches

from tests.bench import recipes
from tests.bench.measure import Figure
from tests.bench.processes import TIMEOUT_S, new_cluster
from tests.bench.servers import redis_server
from tests.ports import free_port
from tests.waiting import eventually

HOSTS, WORKERS, RATE = 3, 6, 100
SHARED, REPLICAS = "one replica per host", "a replica in each worker"

_recipes: recipes.Recipes = {}  # of this worker


def _start(folder: str, build: Callable[[Any], recipes.Recipes], argument: object) -> int:
    """Workers with the same temporary `folder` are on one host."""
    tempfile.tempdir = folder
    os.environ.update(TMPDIR=folder, XDG_RUNTIME_DIR=folder)
    logging.getLogger("crdtcache").setLevel(logging.ERROR)
    _recipes.update(build(argument))
    gc.freeze()
    return os.getpid()


def _replica_pid(peers: int) -> int:
    """The process that has this worker's replica, once the worker sees so many peers."""
    node = caches["default"].node
    eventually(lambda: sum(peer.connected for peer in node.peers) >= peers)
    host = node.status().get("host") or {}
    return int((host.get("full_node") or node.name).split("-")[-1])


def _writes() -> int:
    return caches["default"].node.stats()["writes"]


def _serve(row: str, arrivals: list[tuple[int, float]]) -> None:
    for number, at_s in arrivals:
        time.sleep(max(0, at_s - time.monotonic()))
        assert _recipes[row](number), f"{row}: request {number} got a wrong answer"


class Service:
    """A worker for each of `arguments`, with the recipes that `build` makes of it. `pids` are all its processes."""

    def __init__(self, stack: ExitStack, build: Callable[[Any], recipes.Recipes], arguments: list[Any]) -> None:
        hosts = [stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)) for _ in range(HOSTS)]
        spawn = multiprocessing.get_context("spawn")
        self._workers = [stack.enter_context(ProcessPoolExecutor(1, spawn)) for _ in arguments]
        self.pids = set(self.in_each(_start, [(hosts[n % HOSTS], build, each) for n, each in enumerate(arguments)]))
        stack.callback(self._kill)

    def _kill(self) -> None:
        for pid in self.pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def in_each(self, function: Callable[..., Any], arguments: list[tuple[Any, ...]]) -> list[Any]:
        """Call `function` at once in as many workers as there are `arguments`."""
        calls = [worker.submit(function, *each) for worker, each in zip(self._workers, arguments, strict=False)]
        return [call.result(TIMEOUT_S) for call in calls]

    def _cpu_s(self) -> float:
        return sum(time.clock_gettime(-8 * pid - 6) for pid in self.pids)  # the ids of clock_getcpuclockid(3)

    def writes(self) -> int:
        """Of all workers on crdtcache, until now."""
        return sum(self.in_each(_writes, [()] * WORKERS))

    def warm_up(self, row: str) -> None:
        """Store the data anew, and let each worker serve each visitor."""
        visits = [(number, 0) for number in range(WORKERS * recipes.VISITORS)]
        shares = [visits[first : first + recipes.VISITORS] for first in range(0, len(visits), recipes.VISITORS)]
        self.in_each(_serve, [(recipes.PREPARE, shares[0])])
        self.in_each(_serve, [(row, share) for share in shares])
        time.sleep(0.2)

    def cost(self, row: str, numbers: range) -> tuple[float, float]:
        """The CPU seconds and the elapsed seconds of these requests."""
        rng, shares = random.Random(numbers.start), [[] for _ in self._workers]
        before, began = self._cpu_s(), time.monotonic()
        for number, part in zip(numbers, sorted(rng.random() for _ in numbers), strict=True):
            shares[rng.randrange(WORKERS)].append((number, began + part * len(numbers) / RATE))
        self.in_each(_serve, [(row, share) for share in shares])
        time.sleep(0.1)  # for the last writes
        return self._cpu_s() - before, time.monotonic() - began


def _cluster(stack: ExitStack, replicas: int, **options: Any) -> Service:
    settings = new_cluster(**options)
    addresses = [*settings["peers"], *(f"127.0.0.1:{free_port()}" for _ in range(replicas - 1))]
    each = [{**settings, "listen": addresses[number % replicas]} for number in range(WORKERS)]
    service = Service(stack, recipes.on_crdtcache, each)
    service.pids.update(service.in_each(_replica_pid, [(replicas - 1,)] * WORKERS))
    return service


def _figures(row: str, unit: str, rounds: dict[str, list[float]]) -> Iterator[Figure]:
    for setup in SHARED, REPLICAS:
        ratio = median(ours / theirs for ours, theirs in zip(rounds[setup], rounds["redis"], strict=True))
        yield Figure(f"{row}; {setup}", unit, "redis", median(rounds[setup]), median(rounds["redis"]), ratio)


def measure(quick: bool) -> Iterator[Figure]:
    first, count = WORKERS * recipes.VISITORS, RATE if quick else 2 * RATE
    turns = [range(first + turn * count, first + (turn + 1) * count) for turn in range(1 if quick else 3)]
    with ExitStack() as stack:
        about = stack.enter_context(redis_server("--bind", "127.0.0.1")).info("server")
        services = {
            "redis": Service(stack, recipes.on_redis, [f"redis://127.0.0.1:{about['tcp_port']}"] * WORKERS),
            SHARED: _cluster(stack, HOSTS, one_copy_per_host="process"),
            REPLICAS: _cluster(stack, WORKERS),
        }
        services["redis"].pids.add(about["process_id"])
        time.sleep(6)  # new members call each other back
        idle: dict[str, list[float]] = {name: [] for name in services}
        costs: dict[tuple[str, str], list[tuple[float, float]]] = {}
        writes: dict[tuple[str, str], float] = {}
        for row, (name, service) in product(recipes.ROWS, services.items()):
            cpu_s, elapsed_s = service.cost(recipes.IDLE, turns[0])
            idle[name].append(100 * cpu_s / elapsed_s)
            service.warm_up(row)
            before = service.writes() if name != "redis" else None
            costs[row, name] = [service.cost(row, numbers) for numbers in turns]
            # On Redis, each call of a rate limit is a write.
            writes[row, name] = 100 if before is None else 100 * (service.writes() - before) / count / len(turns)

    def net_us(row: str, name: str) -> list[float]:
        return [(cpu_s - median(idle[name]) / 100 * elapsed_s) / count * 1e6 for cpu_s, elapsed_s in costs[row, name]]

    for row in recipes.ROWS:
        yield from _figures(row, "µs", {name: net_us(row, name) for name in services})
        if row in recipes.SLACK_ROWS:
            yield from _figures(f"{row}: writes", "in 100 calls", {name: [writes[row, name]] for name in services})
    yield from _figures(recipes.IDLE, "% of a core", idle)


def markdown(figures: list[Figure]) -> Iterator[str]:
    """A row for each request, with the ratio of each set-up."""
    yield f"\n| request | Redis takes | {SHARED} | {REPLICAS} |\n|---|---|---|---|"
    for shared, replicas in zip(figures[::2], figures[1::2], strict=True):
        row, theirs = shared.measured.partition(";")[0], float(f"{shared.theirs:.2g}")
        yield f"| {row} | {theirs:,g} {shared.unit} | {shared.ratio:.2f} | {replicas.ratio:.2f} |"
