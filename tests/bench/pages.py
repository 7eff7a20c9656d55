"""Django pages in three regions, with a full cache: crdtcache beside Redis with read replicas and the same memory.

    python -m tests.bench pages [--trace FILE] --json run.json
    python -m tests.bench.regions.report run.json [more runs] --chart regions.svg

The caches start empty, and two minutes of the same traffic fill them. A quicker filling would leave an order of
eviction that no traffic does. The set-ups are then measured in two groups, so that two cores suffice.
"""

from __future__ import annotations

import pickle
import random
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from statistics import mean

import psutil
import redis

from tests.bench.measure import OURS, Figure
from tests.bench.regions import compare, markdown, names
from tests.bench.regions.hosts import Hosts, end_at_sigterm
from tests.bench.regions.page_sites import MEMORY_BYTES, SITES
from tests.bench.regions.phases import p99
from tests.bench.regions.traffic import Request, pages_of, zipf_trace
from tests.bench.regions.world import AP, EU, HERE, US, row_of, spawner

__all__ = ["markdown", "measure"]

_GROUPS = (OURS, names.REPLICAS), (names.NO_DISK, names.TUNED, names.STOCK)
_ROW_BYTES = len(pickle.dumps(row_of(1)))
_ROWS_OF_REDIS = MEMORY_BYTES // (_ROW_BYTES + 100)  # its buffers and the rounding of its allocator are free

Found = dict[str, tuple[float, str]]


class Setup(Hosts):
    """One running set-up."""

    def __init__(self, name: str, stack: ExitStack) -> None:
        super().__init__(SITES[name], stack)
        self._start(EU, US, AP)
        self._primary = None
        if self._site.servers:
            self._primary = stack.enter_context(redis.Redis(HERE, self._world.ports[EU], protocol=2))
            self._primary.config_set("maxmemory-policy", self._site.policy, "maxmemory-samples", 10)

    def trim(self) -> None:
        """Let Redis evict the rows that do not fit. Under a lasting limit, its buffers would displace rows."""
        if self._primary is None or (excess := self._primary.dbsize() - _ROWS_OF_REDIS) <= 0:
            return
        memory = self._primary.info("memory")
        with self._primary.pipeline(transaction=False) as batch:
            used = memory["used_memory"] - memory["mem_not_counted_for_evict"]
            batch.config_set("maxmemory", used - excess * _ROW_BYTES)
            batch.ping()  # Redis evicts before a command
            batch.config_set("maxmemory", 0)
            batch.execute()

    def play(self, requests: list[Request], began: float) -> Found:
        """Serve the requests, and return their figures."""
        before_s = self._cpu_s()
        answers = self._ask({w: ("serve", began, [r for r in requests if r.worker == w]) for w in self._pipes})
        cpu_s = self._cpu_s() - before_s
        done = [each for served, _ in answers for each in served]
        pages = [each for each in done if each.request.kind == "read"]
        rows = sum(len(page.request.row) for page in pages)
        assert all(each.version is not None for each in done), "a request has failed"
        found = {
            names.PAGE: (mean(page.ms for page in pages), "ms"),
            names.PAGE_P99: (p99(page.ms for page in pages), "ms"),
            names.CHANGE: (mean(each.ms for each in done if each.changed), "ms"),
            names.LOADS: (100 * sum(queries for _, queries in answers) / rows, ""),
            names.CPU: (1_000 * cpu_s / len(pages), "ms"),
        }
        for region, name in enumerate(names.REGIONS):
            times = [page.ms for page in pages if page.request.worker == 2 * region]
            found[names.in_region(names.PAGE, name)] = mean(times), "ms"
        return found

    def _cpu_s(self) -> float:
        pids = filter(None, [*self._pids, *self._world.replica_pids])
        return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)


def _play_together(pool: ThreadPoolExecutor, setups: dict[str, Setup], requests: list[Request]) -> dict[str, Found]:
    running = {}
    for number, (name, setup) in enumerate(setups.items(), 1):
        # Each begins a little later, or their pages would always compete for the CPU.
        running[name] = pool.submit(setup.play, requests, time.monotonic() + 0.11 * number)
    while wait(running.values(), timeout=0.2).not_done:
        for setup in setups.values():
            setup.trim()
    return {name: each.result() for name, each in running.items()}


def measure(quick: bool, trace: list[int] | None = None) -> Iterator[Figure]:
    """It takes under five minutes. With `quick`, the caches are hardly full."""
    keys = iter(trace or zipf_trace())
    rng = random.Random(1)
    filling = list(pages_of(keys, rng, 20 if quick else 120))
    steady = list(pages_of(keys, rng, 5 if quick else 60))
    spawner.set_forkserver_preload(["tests.bench.regions.page_sites"])
    found = {}
    with ThreadPoolExecutor(len(SITES)) as pool, ExitStack() as stack:
        end_at_sigterm(stack)
        setups = {name: Setup(name, stack) for name in SITES}
        _play_together(pool, setups, filling)
        for group in _GROUPS:
            found |= _play_together(pool, {name: setups[name] for name in group}, steady)
    yield from compare(found, OURS)
