"""The delay from the start of a write until a thread of another host reads it, beside busy threads and beside Redis.

Three hosts are linked by TLS. One writes 1 KB about every 20 ms, and another reads that key all the time. On Redis the
writer uses the primary and the reader a replica of it, both without TLS. It needs Linux and two idle cores.
"""

import logging
import multiprocessing
import os
import random
import signal
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

from crdtcache import Node
from tests.bench.measure import Figure
from tests.bench.processes import TIMEOUT_S, new_cluster
from tests.bench.servers import client, redis_server
from tests.ports import free_port
from tests.waiting import eventually

SETUPS = {"one replica per host": {"one_copy_per_host": "process"}, "a replica in each worker": {}}
CASES = {  # the busy threads of the reader, those of the writer, and how long the writer computes after each write
    "idle": (0, 0, 0),
    "1 busy reader": (1, 0, 0),
    "4 busy readers": (4, 0, 0),
    "the writer computes on": (0, 0, 0.01),
    "4 busy threads in the writer": (0, 4, 0),
}
TEXT = "x" * 992

cache: Any = None  # of this host: a node, or a client of Redis


def _compute(seconds: float) -> None:
    end = time.perf_counter() + seconds
    while time.perf_counter() < end:
        pass


def _start(folder: str, options: dict[str, Any] | int) -> None:
    global cache  # noqa: PLW0603
    os.environ["TMPDIR"] = os.environ["XDG_RUNTIME_DIR"] = tempfile.tempdir = folder  # this makes a host
    os.setsid()  # as a replica process does; the scheduler then treats all alike
    logging.disable(logging.WARNING)
    cache = client(options) if isinstance(options, int) else Node(**options).start(TIMEOUT_S)


def meet() -> list[int]:
    """Wait for the other hosts. Returns the pids of this worker and of its replica."""
    eventually(lambda: sum(peer.connected and bool(peer.address) for peer in cache.peers) >= 2, TIMEOUT_S)
    assert cache.wait_ready(TIMEOUT_S)
    name = (cache.status().get("host") or {}).get("full_node") or cache.name
    return [os.getpid(), int(name.rpartition("-")[2])]


def _write(numbers: range, busy: int, after_s: float) -> list[float]:
    """When each write began."""
    times, done = [], threading.Event()

    def spin() -> None:
        while not done.is_set():
            _compute(0.001)

    for _ in range(busy):
        threading.Thread(target=spin, daemon=True).start()
    for number in numbers:
        time.sleep(random.uniform(0.015, 0.025) - after_s)
        value = f"{number:08}{TEXT}"
        times.append(time.perf_counter())
        cache.set("key", value)
        _compute(after_s)
    done.set()
    return times


def _read(numbers: range, busy: int) -> list[float]:
    """When each write, or a later one, was first read."""
    seen, end = [], time.monotonic() + TIMEOUT_S

    def look() -> None:
        latest = numbers[0] - 1
        while latest < numbers[-1] and time.monotonic() < end:
            _compute(0.0002) if busy else time.sleep(0.00005)
            if (number := int((cache.get("key") or "0")[:8])) > latest:
                seen.append((time.perf_counter(), latest := number))

    threads = [threading.Thread(target=look) for _ in range(busy or 1)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return [min(at for at, number in seen if number >= each) for each in numbers]


def _kill(pid: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


def _hosts(stack: ExitStack, options: list[Any]) -> list[ProcessPoolExecutor]:
    hosts = []
    for each in options:
        folder = stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True))
        hosts.append(stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))))
        hosts[-1].submit(_start, folder, each).result(TIMEOUT_S)
    return hosts


def _on_redis(stack: ExitStack) -> list[ProcessPoolExecutor]:
    servers = [stack.enter_context(redis_server("--bind", "127.0.0.1")) for _ in range(2)]
    ports = [int(server.info("server")["tcp_port"]) for server in servers]
    servers[1].replicaof("127.0.0.1", ports[0])
    eventually(lambda: servers[1].info("replication")["master_link_status"] == "up", TIMEOUT_S)
    return _hosts(stack, ports)


def on_crdtcache(stack: ExitStack, options: dict[str, Any]) -> list[ProcessPoolExecutor]:
    settings = new_cluster(**options)
    addresses = [*settings["peers"], *(f"127.0.0.1:{free_port()}" for _ in range(2))]
    hosts = _hosts(stack, [{**settings, "listen": address} for address in addresses])
    for host in hosts:
        for pid in host.submit(meet).result(TIMEOUT_S):
            stack.callback(_kill, pid)
    return hosts


def measure(quick: bool) -> Iterator[Figure]:
    first, count = 1, 10 if quick else 50
    with ExitStack() as stack:
        setups = {"redis": _on_redis(stack), **{name: on_crdtcache(stack, each) for name, each in SETUPS.items()}}
        time.sleep(4)  # new members call each other back
        for case, (readers, writers, after_s) in CASES.items():
            delays: dict[str, list[float]] = {name: [] for name in setups}
            for _ in range(4):  # the set-ups take turns
                numbers, first = range(first, first + count), first + count
                for name, (writer, reader, *_) in setups.items():
                    reading = reader.submit(_read, numbers, readers)
                    time.sleep(0.05)
                    began = writer.submit(_write, numbers, writers, after_s).result(TIMEOUT_S)
                    delays[name] += (1e3 * (seen - at) for at, seen in zip(began, reading.result(), strict=True))
            for name in SETUPS:
                for rank in (50, 99):
                    ours, theirs = (sorted(delays[each])[(4 * count - 1) * rank // 100] for each in (name, "redis"))
                    yield Figure(f"{case}, p{rank}; {name}", "ms", "redis", ours, theirs, ours / theirs)


def markdown(figures: list[Figure]) -> Iterator[str]:
    """All rows, as a table."""
    yield "\n| ms until another host reads a write | crdtcache | Redis | ratio |\n|---|---|---|---|"
    for each in figures:
        yield f"| {each.measured} | {each.ours:.1f} | {each.theirs:.1f} | {each.ratio:.1f} |"
