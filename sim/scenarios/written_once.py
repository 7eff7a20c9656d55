"""Short plans with one fault each, and keys that no later write repairs. Little is excused, so clients see a loss."""

from __future__ import annotations

from sim.engine import faults
from sim.engine.plan import Fault, Op, Plan
from sim.scenarios import scenario
from sim.scenarios.making import make, rng_of

__all__: list[str] = []


@scenario
def sessions_beside_a_fast_clock(seed: int, nodes: int | None) -> Plan:
    """The clock of a node that is cut off jumps beyond the expiry of all sessions. They go on after the heal."""
    name = "sessions-beside-a-fast-clock"
    rng, count = rng_of(name, seed), max(nodes or 3, 3)
    ops = [Op(rng.randrange(1_500_000, 2_000_000), 1, "put", f"session{n}", "in", 50_000) for n in range(8)]
    broken = [
        faults.cut(faults.between([0], range(1, count)), 3_000, 8_500, "one"),
        Fault("rogue", rng.randrange(4_000, 7_000), 12_000, nodes=(0,), amount=60_000),
    ]
    return make(name, seed, nodes=count, calm_ms=13_000, faults=broken, ops=ops, count=0, tuning={"gc_hold_ms": 2_000})


@scenario
def torn_disk(seed: int, nodes: int | None) -> Plan:
    """A machine loses power again and again while it saves the writes of another one. None of them is lost."""
    rng, count = rng_of("torn-disk", seed), nodes or 2
    ops = [Op(rng.randrange(1_500_000, 6_000_000), 0, "put", f"k{n}", "v") for n in range(48)]
    cuts = [Fault("power", at, at + rng.randrange(50, 300), nodes=(1,)) for at in (3_000, 4_500, 6_000)]
    machines = {1: {"disk": "torn"}}
    return make("torn-disk", seed, nodes=count, calm_ms=7_000, faults=cuts, ops=ops, count=0, machines=machines)


@scenario
def undisturbed_followers(seed: int, nodes: int | None) -> Plan:
    """Without a fault, followers read their own writes, even while older news arrive, and all replicas get them."""
    name = "undisturbed-followers"
    rng, count, ops = rng_of(name, seed), nodes or 2, []
    for number in range(16):
        at_us, key, by = 2_000_000 + 50_000 * number, f"k{number}", rng.choice((1, 2))
        ops += [Op(at_us - 100_000, 0, "get", key, by=by), Op(at_us, 0, "put", f"new{number}", "v", by=by)]
        ops += [Op(at_us - 10_000, node, "put", key, f"older{node}") for node in range(count)]
        ops.append(Op(at_us, 0, "put", key, "own", by=by))
        ops += [Op(at_us + after_us, 0, "get", key, by=by) for after_us in range(5_000, 50_000, 5_000)]
    machines = {0: {"workers": 1, "jobs": 1}}
    return make(name, seed, nodes=count, calm_ms=4_000, ops=ops, count=0, machines=machines, rtt_ms=40.0)


@scenario
def overwritten_on_disk(seed: int, nodes: int | None) -> Plan:
    """A value is evicted to a disk, and then replaced by one that arrives evicted. `fetch` finds no older value."""
    name = "overwritten-on-disk"
    rng, count, ops = rng_of(name, seed), nodes or 2, []
    for number in range(8):
        at_us, key = rng.randrange(100_000), f"k{number}"
        ops += [Op(1_500_000 + at_us, 0, "put", key, "old"), Op(3_000_000 + at_us, 1, "put", key, "new")]
        ops += [Op(3_200_000, 1, "evict", key), Op(6_500_000 + at_us, 0, "fetch", key)]
    cut = faults.cut(faults.between([1], {*range(count)} - {1}), 2_500, 4_500, "one")
    machines = {0: {"disk": "good", "maxsize": 2}}
    return make(name, seed, nodes=count, calm_ms=7_000, faults=[cut], ops=ops, count=0, machines=machines)


@scenario
def reset_in_a_cut(seed: int, nodes: int | None) -> Plan:
    """One side of a cut deletes counters, and the other goes on counting. No count from before the delete returns."""
    rng, count, ops = rng_of("reset-in-a-cut", seed), nodes or 2, []
    for key in ("c0", "c1", "c2"):
        ops += [Op(rng.randrange(1_500_000, 2_400_000), 1, "incr", key) for _ in range(5)]
        ops += [Op(3_000_000, 0, "delete", key), Op(rng.randrange(3_100_000, 4_000_000), 1, "incr", key)]
    cut = faults.cut(faults.between([0], range(1, count)), 2_500, 4_500, "one")
    return make("reset-in-a-cut", seed, nodes=count, calm_ms=5_000, faults=[cut], ops=ops, count=0)


@scenario
def touched_by_a_fast_clock(seed: int, nodes: int | None) -> Plan:
    """A clock is set ahead between a write and its touch, so the entry is parked. It is not lost."""
    name = "touched-by-a-fast-clock"
    rng, count, ops = rng_of(name, seed), max(nodes or 3, 3), []
    for number in range(8):
        at_us, key = rng.randrange(100_000), f"k{number}"
        ops += [Op(3_000_000 + at_us, 0, "put", key, "v"), Op(4_100_000 + at_us, 2, "touch", key)]
    broken = [
        faults.cut(faults.between([1], [0, *range(3, count)]), 2_000, 7_500, "one"),
        faults.cut(((1, 2),), 2_000, 4_300, "one"),
        Fault("step", 4_000, 7_000, nodes=(2,), amount=3_000),
    ]
    tuning = {"log_records": (2_000, 4)[seed % 2]}  # by a slice, or by a session
    return make(name, seed, nodes=count, calm_ms=8_000, faults=broken, ops=ops, count=0, tuning=tuning)


@scenario
def counted_by_a_fast_clock(seed: int, nodes: int | None) -> Plan:
    """A node counts alone with a clock that is ten minutes fast, and is then set back. Each increment counts once."""
    name = "counted-by-a-fast-clock"
    rng, count = rng_of(name, seed), max(nodes or 3, 3)
    ops = [Op(rng.randrange(500_000, 2_500_000), number % count, "incr", "c") for number in range(12)]
    ops.append(Op(1_000_000, 0, "put", "k", "v"))
    broken = [
        faults.cut(faults.between([0], range(1, count)), 0, 3_000, "one"),
        Fault("wrong", 0, 5_000, nodes=(0,), amount=600_000),
    ]
    return make(name, seed, nodes=count, calm_ms=6_000, faults=broken, ops=ops, count=0)
