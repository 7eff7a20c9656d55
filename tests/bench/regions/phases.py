"""What is measured in each phase of the shop."""

import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from math import inf
from statistics import mean

from tests.bench.regions import names
from tests.bench.regions.hosts import Hosts, end_at_sigterm
from tests.bench.regions.sites import SITES, Done
from tests.bench.regions.traffic import HOT, USERS, Plan, Request
from tests.bench.regions.world import AP, EU, US, spawner

_one_at_a_time = threading.Lock()  # for starts, which would starve each other of CPU


def run_together(setups: list[str], plan: Plan) -> dict[str, dict[str, tuple[float, str]]]:
    """Take these set-ups through all phases in step. Returns the figures of each, with their units."""
    spawner.set_forkserver_preload(["tests.bench.regions.sites"])
    with ThreadPoolExecutor(len(setups)) as pool, ExitStack() as stack:
        end_at_sigterm(stack)
        running = {name: Setup(name, stack, 0.007 * number) for number, name in enumerate(setups)}
        phases = [setup.phases(plan) for setup in running.values()]
        while all(list(pool.map(lambda each: next(each, False), phases))):
            pass
    return {name: setup.found for name, setup in running.items()}


def p99(values: Iterable[float]) -> float:
    """The 99th percentile, which is the maximum of fewer than a hundred values."""
    ordered = sorted(values)
    return ordered[len(ordered) * 99 // 100]


def stale_reads(done: list[Done], changed: dict[tuple[int, int], float]) -> list[tuple[int, float]]:
    """The row of each read that began after the database had confirmed a newer version, and the seconds since then."""
    reads = [each for each in done if each.request.kind == "read" and each.version is not None]
    ages = [(each.request.row, each.began - changed.get((each.request.row, each.version + 1), inf)) for each in reads]
    return [(row, age) for row, age in ages if age > 0]


class Setup(Hosts):
    """One set-up, as the parent sees it. Its requests begin `offset_s` late, so as not to meet those of others."""

    def __init__(self, name: str, stack: ExitStack, offset_s: float) -> None:
        super().__init__(SITES[name], stack)
        self.found: dict[str, tuple[float, str]] = {}
        self._offset_s = offset_s
        self._changed: dict[tuple[int, int], float] = {}  # when each version of a row was confirmed

    def phases(self, plan: Plan) -> Iterator[bool]:
        """Fill `found`. Yields after each phase."""
        # Redis is filled without delays, to save time. A replica of crdtcache would remember the wrong distances.
        self._world.is_instant.value = bool(self._site.servers)
        with _one_at_a_time:
            self._start(EU, US, AP)
        self._fill(plan.past)
        self._world.is_instant.value = False
        yield True
        self._play(plan.warm)
        yield True
        self._steady(plan.steady)
        yield True
        done, _ = self._play(plan.hot)
        left = self._left_stale(done)
        ages = [age for row, age in stale_reads(done, self._changed) if row not in left]
        self.found |= {names.STALE_HOT: (len(left), "rows"), names.STALE_MS: (1_000 * max(ages, default=0), "ms")}
        for measured, races in (names.STALE_LOADS, plan.loads), (names.STALE_CHANGES, plan.changes):
            yield True
            self.found[measured] = len(self._left_stale(self._play(races)[0])), "rows"
        yield True
        self._ask({4: ("close",), 5: ("close",)})
        self._hosts[AP].close()
        with _one_at_a_time:
            self._start(AP)
        yield True
        done, _ = self._play(plan.new)
        self.found[names.FIRST_P99] = p99(each.ms for each in done if each.request.kind == "read"), "ms"

    def _steady(self, requests: list[Request]) -> None:
        before = self._world.crossed.value
        done, queries = self._play(requests)
        crossed = self._world.crossed.value - before

        def ms(kind: str, regions: Iterable[int] = (EU, US, AP)) -> list[float]:
            return [each.ms for each in done if each.request.kind == kind and each.request.worker // 2 in regions]

        for measured, summary in (names.MEAN, mean), (names.P99, p99):
            self.found[measured] = summary(ms("read")), "ms"
        for measured, kind in (names.WRITE, "write"), (names.LOG_IN, "log-in"):
            self.found[measured] = mean(ms(kind)), "ms"
        for measured, kind in (names.MEAN, "read"), (names.WRITE, "write"), (names.LOG_IN, "log-in"):
            for region, name in enumerate(names.REGIONS):
                self.found[names.in_region(measured, name)] = mean(ms(kind, [region]) or [0]), "ms"
        self.found |= {
            names.QUERIES: (100 * queries / len(done), ""),
            names.BYTES: (crossed / len(done), "B"),
            names.FAILED: (sum(each.version is None for each in done), ""),
            names.STALE_TRACE: (len(self._left_stale(done)), "rows"),
        }

    # ---- requests -------------------------------------------------------------------------------------------------

    def _fill(self, past: list[Request]) -> None:
        """Store the rows of past requests, and log all users in."""
        loaded_by = {each.row: each.worker for each in reversed(past)}
        self._ask({w: ("fill", [row for row in loaded_by if loaded_by[row] == w], []) for w in range(6)})
        self._ask({w: ("use", {each.row for each in past if each.worker == w}) for w in range(6)})
        self._ask({w: ("fill", [] if w else range(1, HOT + 1), range(w // 2 + w % 2 * 3, USERS, 6)) for w in range(6)})

    def _play(self, requests: list[Request]) -> tuple[list[Done], int]:
        """Serve the requests. Returns them, and how often the database was read."""
        began = time.monotonic() + 0.05 + self._offset_s
        answers = self._ask({w: ("serve", began, [each for each in requests if each.worker == w]) for w in range(6)})
        done = [each for served, _ in answers for each in served]
        self._changed |= {(each.request.row, each.version): each.changed for each in done if each.changed}
        return done, sum(queries for _, queries in answers)

    def _left_stale(self, done: list[Done]) -> set[int]:
        """The rows that were changed in `done`, and that some worker still serves stale two seconds later."""
        rows = enumerate({each.request.row for each in done if each.changed})
        probes = [Request(2 + n / 40, worker, "read", row, worker // 2) for n, row in rows for worker in range(6)]
        return {row for row, _ in stale_reads(self._play(probes)[0], self._changed)}
