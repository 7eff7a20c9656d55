"""The processes of one set-up, and what is measured in each phase."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from math import inf
from statistics import mean

from tests.bench.regions import names
from tests.bench.regions.sites import PATIENCE_S, SITES, Done
from tests.bench.regions.traffic import HOT, USERS, Plan, Request
from tests.bench.regions.world import AP, EU, HERE, US, World, spawner

_one_at_a_time = threading.Lock()  # for starts, which would starve each other of CPU


def run_together(setups: list[str], plan: Plan) -> dict[str, dict[str, tuple[float, str]]]:
    """Take these set-ups through all phases in step. Returns the figures of each, with their units."""
    spawner.set_forkserver_preload(["tests.bench.regions.sites"])
    with ThreadPoolExecutor(len(setups)) as pool, ExitStack() as stack:
        # The processes have sessions of their own, so only this block ends them.
        stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.default_int_handler))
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


def _await_port(port: int) -> None:
    for _ in range(20 * PATIENCE_S):
        with socket.socket() as probe:
            if not probe.connect_ex((HERE, port)):
                return
        time.sleep(0.05)
    raise TimeoutError(f"nothing listens at port {port}")


class Setup:
    """One set-up, as the parent sees it. Its requests begin `offset_s` late, so as not to meet those of others."""

    def __init__(self, name: str, stack: ExitStack, offset_s: float) -> None:
        self.found: dict[str, tuple[float, str]] = {}
        self._site, self._stack, self._offset_s, self._world = SITES[name], stack, offset_s, World()
        self._pipes, self._hosts = {}, {}
        self._changed: dict[tuple[int, int], float] = {}  # when each version of a row was confirmed
        self._spawn(stack, self._world.relay)
        _await_port(self._world.relays[AP][AP])

    def phases(self, plan: Plan) -> Iterator[bool]:
        """Fill `found`. Yields after each phase. A full cache has only the steady one."""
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
        if self._site.room:
            return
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
        """Store the rows of past requests, the most recent ones last, and log all users in.

        A full Redis gets only those that fit. Its clock of use is too coarse to tell the order of a quick filling.
        """
        loaded_by = {each.row: each.worker for each in reversed(past)}
        rows, fit = list(loaded_by), (self._site.room or inf) - USERS
        is_limited = self._site.room and self._site.servers
        stages = [rows] if fit == inf else [rows[:fit]] if is_limited else [rows[fit:], rows[:fit]]
        for stage in stages:
            self._ask({w: ("fill", [row for row in stage[::-1] if loaded_by[row] == w], []) for w in range(6)})
        recent = set(stages[-1])
        self._ask({w: ("use", {each.row for each in past if each.worker == w} & recent) for w in range(6)})
        self._ask({w: ("fill", [] if w else range(1, HOT + 1), range(w // 2 + w % 2 * 3, USERS, 6)) for w in range(6)})
        if is_limited:
            self._ask({0: ("limit",)})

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

    def _ask(self, orders: dict[int, tuple[object, ...]]) -> list:
        for worker, order in orders.items():
            self._pipes[worker].send(order)
        return [self._pipes[worker].recv() for worker in orders]

    # ---- processes ------------------------------------------------------------------------------------------------

    def _start(self, *regions: int) -> None:
        """Start the hosts of these regions, and wait until their workers are ready."""
        for region in regions:
            host = self._hosts[region] = self._stack.enter_context(ExitStack())
            folder = host.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
            host.callback(self._kill_replica, region)
            if region in self._site.servers:
                self._start_redis(host, region, folder)
            for worker in 2 * region, 2 * region + 1:
                self._pipes[worker], theirs = spawner.Pipe()
                self._spawn(host, self._site(self._world, region).work, theirs, folder)
                theirs.close()
        for worker in range(6):
            if worker // 2 in regions:
                self._pipes[worker].recv()

    def _start_redis(self, host: ExitStack, region: int, folder: str) -> None:
        port = self._world.ports[region]
        command = ["redis-server", "--bind", HERE, "--port", port, "--save", "", "--repl-diskless-sync-delay", 0]
        command += ["--replicaof", HERE, self._world.relays[region][EU]] if region != EU else []
        server = subprocess.Popen([*map(str, command)], cwd=folder, stdout=subprocess.DEVNULL, start_new_session=True)
        host.enter_context(server)
        host.callback(server.kill)
        _await_port(port)

    def _spawn(self, stack: ExitStack, target: object, *arguments: object) -> None:
        process = spawner.Process(target=target, args=arguments)
        process.start()
        stack.callback(process.kill)

    def _kill_replica(self, region: int) -> None:
        pid, self._world.replica_pids[region] = self._world.replica_pids[region], 0
        if pid:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
