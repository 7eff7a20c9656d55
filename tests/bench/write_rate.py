"""A steady 1,000 writes a second beside release 0.6.0: the CPU time of three hosts, and the delay of a write.

Each version runs as `python -m tests.bench.write_rate SETUP`, which measures a round for each line of its input.
"""

import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from statistics import median

from tests.bench import write_delay
from tests.bench.measure import OURS, Figure, Results, started, take_turns
from tests.bench.versions import version

RELEASE = "0.6.0"
CPU = "CPU of a write"
DELAY = "delay, p50"
_RATE = 1_000


def _write(numbers: range) -> list[float]:
    """When each write began."""
    times = []
    began = time.perf_counter()
    for count, number in enumerate(numbers):
        time.sleep(max(0, began + count / _RATE - time.perf_counter()))
        times.append(time.perf_counter())
        write_delay.cache.set(f"key:{number % 100}", f"{number:08}{write_delay.TEXT}")
    return times


def _watch(numbers: range) -> list[float]:
    """When each of these writes was first read."""
    times = []
    for number in numbers:
        while int(write_delay.cache.get(f"key:{number % 100}", "0")[:8]) < number:
            time.sleep(0.0002)
        times.append(time.perf_counter())
    # A worker would be woken by each later change of the keys that it has cached.
    for number in range(100):
        write_delay.cache.evict(f"key:{number}")
    return times


def _round(hosts: list[ProcessPoolExecutor], first: int) -> Results:
    """Three seconds of writes for the CPU time, and then one beside a reader."""
    import psutil

    pids = {pid for host in hosts for pid in host.submit(write_delay.meet).result()}

    def cpu_s() -> float:
        return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)

    unread = range(first, first + 3 * _RATE)
    before_s = cpu_s()
    hosts[0].submit(_write, unread).result()
    cpu_ms = 1e3 * (cpu_s() - before_s) / len(unread)
    numbers = range(unread.stop, unread.stop + _RATE)
    watching = hosts[1].submit(_watch, numbers)
    began = hosts[0].submit(_write, numbers).result()
    delays = [seen - at for at, seen in zip(began, watching.result(), strict=True)]
    return {CPU: cpu_ms, DELAY: 1e3 * median(delays)}


def serve(setup: str) -> None:
    """Start three hosts, and print the results of a round for each line of the input."""
    with ExitStack() as stack:
        hosts = write_delay.on_crdtcache(stack, write_delay.SETUPS[setup])
        for count, _ in enumerate(sys.stdin):
            results = _round(hosts, 1 + 4 * _RATE * count)
            print(json.dumps({f"{name}; {setup}": figure for name, figure in results.items()}), flush=True)


def measure(quick: bool) -> Iterator[Figure]:
    for setup in write_delay.SETUPS:
        starts = {name: partial(version, name, __name__, setup) for name in (OURS, RELEASE)}
        with started(starts) as (running, errors):
            rounds = {name: partial(each.run, "") for name, each in running.items()}
            yield from take_turns(rounds, 2 if quick else 5, "ms", errors)


if __name__ == "__main__":
    serve(sys.argv[1])
