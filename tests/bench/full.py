"""A cache that is full: the cost of a write, and the memory under endless streams (Linux).

python -m tests.bench.full                  a write after ten overflows of the index, beside one that merely evicts
python -m tests.bench.full traffic          the traffic that rounds add, with 48 simulated members in two regions
python -m tests.bench.full STREAM COUNT     the peak growth of a process with default limits; see `STREAMS`
"""

from __future__ import annotations

import resource
import sys
from itertools import count, islice
from statistics import median
from time import process_time

from crdtcache import Node
from crdtcache.testing.engine.timeline import MS
from sim.engine.plan import Op
from sim.engine.world import PlannedWorld
from sim.scenarios.making import make

STREAMS = {
    "sets": lambda node, number: node.set(f"page:{number}", "x" * 100),
    "deletes": lambda node, number: node.delete(f"page:{number}"),
    "counters": lambda node, number: node.incr(f"calls:{number}", ttl="1h"),
    "touches": lambda node, number: node.touch(f"session:{number % 50_000}", 3_600 + number // 500),
}
MAXSIZE, MAX_BYTES, ROOM = 10_000, 25_600_000, 37_000  # a tenth of the defaults, and the evicted keys that fit


def member(**limits) -> Node:
    """A node that keeps the keys of evicted values, as one with peers does. It is not started, so it sends nothing."""
    return Node(["127.0.0.1:9"], listen=None, control=False, **limits)


def write_cost() -> float:
    """The median ratio of the CPU time of a write. Each turn is long enough for a whole round."""
    full, evicting = member(maxsize=MAXSIZE, max_bytes=MAX_BYTES), member(maxsize=MAXSIZE, max_bytes=None)
    numbers = count()

    def write(node: Node, writes: int) -> float:
        keys, value = [f"page:{number}" for number in islice(numbers, writes)], "x" * 100
        began = process_time()
        for key in keys:
            node[key] = value
        return process_time() - began

    write(full, 10 * (MAXSIZE + ROOM))
    write(evicting, 2 * MAXSIZE)
    ratios = [write(full, ROOM) / write(evicting, ROOM) for _ in range(7)]
    assert full.stats()["rounds"] > 20
    return median(ratios)


def growth_mb(stream: str, operations: int) -> float:
    """By how much the peak resident size grows."""
    node = member()
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    node.set_many(((f"session:{number}", "x" * 100) for number in range(50_000)), ttl="1h")
    for number in range(operations):
        STREAMS[stream](node, number)
    return (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) * 1_024 / 1e6


def traffic(max_bytes: int | None) -> tuple[int, int]:
    """The bytes on all links for 12,000 writes to a full cache, and its rounds. All members use 300 old values."""
    ops = [Op(5_000_000, 0, "fill", f"page:hot:{number}", "x" * 100) for number in range(300)]
    ops += [Op(5_500_000, node, "use", f"page:hot:{number}") for node in range(48) for number in range(300)]
    ops += [Op(6_000_000 + n // 100 * 100_000, n // 100 % 48, "fill", f"page:{n}", "x" * 100) for n in range(18_000)]
    limits = {"maxsize": 3_000, "max_bytes": max_bytes, "listening": False}
    plan = make("rounds", 0, nodes=48, regions=2, calm_ms=24_000, count=0, machines=dict.fromkeys(range(48), limits))
    world, sizes = PlannedWorld(plan.but(ops=tuple(ops), tuning={}), ()), []
    world.prepare()
    world.engine.run(12_000 * MS)
    world.network.tap = lambda _connection, _node, frame: sizes.append(len(frame))
    world.engine.run(24_000 * MS)
    return sum(sizes), world.nodes[0].replica.report.stats()["rounds"]


if __name__ == "__main__":
    if sys.argv[1:] == ["traffic"]:
        (full, rounds), (plain, _) = traffic(4_000_000), traffic(None)
        assert rounds > 1
        print(f"{rounds} rounds add {full / plain - 1:.1%} to the traffic")
    elif sys.argv[1:]:
        print(f"{int(sys.argv[2]):,} {sys.argv[1]}: grew {growth_mb(sys.argv[1], int(sys.argv[2])):.0f} MB (limit 256)")
    else:
        print(f"a write to a cache that was full ten times over: {write_cost():.2f} times one that merely evicts")
