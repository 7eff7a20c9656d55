"""Draws a plan from a seed.

Each plan has only some of the workloads, entry points and kinds of faults. A mix of everything hides bugs, because one
feature keeps undoing the state in which another fails (Groce et al., "Swarm Testing", 2012).
"""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from tests.swarm.clients import BUSY_S, Clients
from tests.swarm.plan import Fault, Plan, SetUp
from tests.swarm.workloads import WORKLOADS

# The share of the plans that may have each kind.
_KINDS = {"cut": 0.6, "delay": 0.3, "deploy": 0.6, "crash": 0.2, "kill": 0.2, "pause": 0.2, "skew": 0.1}


def draw(seed: int) -> Plan:
    random = Random(seed)
    set_up = _set_up(random)
    steps = list(_faults(random, set_up))
    clients = Clients(random, set_up)
    for workload in random.sample(WORKLOADS, random.randint(3, len(WORKLOADS))):
        steps += workload.requests(clients)
    if set_up.maxsize:
        steps += clients.crawls()
    return Plan(seed, set_up, tuple(sorted(steps, key=lambda step: step.at)))


def _set_up(random: Random) -> SetUp:
    # Most clusters are small, because the CPU of a run grows with its processes.
    [(n, regions)] = random.choices([(2, ("eu",)), (3, ("eu",)), (3, ("eu", "us")), (4, ("eu", "us"))], [9, 5, 5, 1])
    sharing = random.choice([False, False, False, True, "process", "process", "process"])
    django = random.random() < 0.5
    return SetUp(
        n=n,
        regions=regions,
        workers=2 if sharing is True or (n == 2 and random.random() < 0.3) else 1,
        one_copy_per_host=sharing,
        shared_memory=random.random() < 0.3 and bool(sharing),
        disk=random.random() < 0.25,
        maxsize=random.choice([None, 150]),
        django=django,
        session_alias=random.random() < 0.7 and django,
        distributed_lock=random.random() < 0.5,
    )


def _faults(random: Random, set_up: SetUp) -> Iterator[Fault]:
    kinds = [kind for kind, share in _KINDS.items() if random.random() < share]
    if random.random() < 0.5:  # otherwise the network fails first
        random.shuffle(kinds)
    kinds += [kind for kind in kinds if random.random() < 0.3]
    host = random.choice(set_up.hosts)
    former = None
    for kind in kinds[:4]:
        # Trouble comes in clusters: often around the end of the former fault, and on the same host.
        at = random.uniform(0, 0.5 * BUSY_S)
        if former and random.random() < 0.6:
            at = former.at + max(0, former.lasts + random.uniform(-3, 0.5))
        if random.random() < 0.4:
            host = random.choice(set_up.hosts)
        place = host
        if kind in ("cut", "delay") and len(set_up.regions) > 1 and random.random() < 0.5:
            place = random.choice(set_up.regions)
        lasts = random.choice([0.2, 1, 3] if kind in ("crash", "kill", "deploy") else [1, 3, 5, 6, 8])
        by = random.choice({"delay": [0.05, 0.15, 0.4], "skew": [-90, -3, -0.3, 0.3, 3, 90]}.get(kind, [0]))
        former = Fault(round(at, 3), kind, place, lasts, by)
        yield former
        if kind == "deploy" and random.random() < 0.3:  # it rolls on, since each deploy waits for the one before
            yield from (former._replace(place=other) for other in set_up.hosts if other != host)
