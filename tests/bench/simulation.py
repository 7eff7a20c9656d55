"""The CPU of a chaos test: `python -m tests.bench.simulation`.

Three hosts serve two requests a second for about 20 virtual seconds, under all kinds of faults. The figures include the
start and the end of each run, and are medians of ten seeds.
"""

from __future__ import annotations

import statistics
import time

from crdtcache.testing import Simulation
from crdtcache.testing.simulation.faults import FAULTS

PRODUCTION = {"workers": 2, "one_copy_per_host": "process", "path": "cache"}


def write(cache, item):
    cache["cart", item] = True
    cache.wait_replicated()


def write_under_a_lock(cache, item):
    with cache.lock("lock:cart", ttl=30, timeout=5):
        cache["cart"] = [*cache.get("cart", []), item]
    cache.wait_replicated()


def cpu_of_20_seconds(seed, handler, settings):
    began = time.process_time()
    with Simulation(lambda node: node, seed=seed, faults=FAULTS, **settings) as sim:
        while sim.now < 18:
            sim.request(handler, len(sim.steps), after=1)
        sim.settle()
    return (time.process_time() - began) * 20 / sim.now


def main():
    for name, handler, settings in (
        ("three nodes, confirmed writes", write, {}),
        ("three nodes, the same under a lock", write_under_a_lock, {}),
        ("three replicas with disks and six workers, confirmed writes", write, PRODUCTION),
    ):
        seconds = statistics.median(cpu_of_20_seconds(seed, handler, settings) for seed in range(10))
        print(f"{seconds:.2f} s  {name}")


if __name__ == "__main__":
    main()
