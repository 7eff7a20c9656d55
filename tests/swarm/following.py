"""Plans with two replicas on hosts of their own, which serve no requests. The web hosts only follow them."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from random import Random

import pytest

from crdtcache.testing.virtual.placement import Placement
from crdtcache.testing.virtual.scheduler import current
from tests.swarm import events, scenes, strains, tours
from tests.swarm.clients import Clients
from tests.swarm.plan import Fault, Plan, SetUp, Tour
from tests.swarm.workloads import WORKLOADS, sessions, times, values

_CLOCK_ERRORS_S = [0, -0.005, 0.005, -0.05, 0.05, -0.3, 0.3]
_SPREAD_OUT_S = 5  # until then followers may move, and one that awaits another's load then repeats its query


def following_hosts(seed: int) -> Plan:
    """Random requests while the replicas or the web hosts come and go, or some tours in calm times."""
    random = Random(seed)
    set_up = _set_up(random)
    draw_faults = random.choice([_rolling_restart, _rolling_restart, _loss_of_a_replica, _loss_of_a_replica, None])
    if draw_faults is None:
        names = random.sample(list(tours.CALM), 25)
        steps = [Tour(round(_SPREAD_OUT_S + random.uniform(0, 4), 4), name) for name in names]
        return Plan.of(seed, set_up, [*steps, *events.traffic(seed, set_up, [], values, sessions, times)])
    faults = list(draw_faults(random, set_up))
    if random.random() < 0.4:
        kind = random.choice(["deploy", "crash"])
        faults.append(Fault(round(random.uniform(1, 8), 3), kind, set_up.hosts[-1], random.choice([0.2, 3])))
    clients = Clients(random, set_up, faults)
    workloads = dict.fromkeys([sessions, times, *random.sample(WORKLOADS, 3)])
    steps = [*faults, *events.traffic(seed, set_up, faults, *workloads), *scenes.requests(clients, [])]
    steps += strains.views_during(clients, faults[0], "eu-1", 0)
    steps += strains.around_a_failover(clients, faults[0], "eu-1")
    return Plan.of(seed, set_up, steps)


def _set_up(random: Random) -> SetUp:
    n = random.choice([2, 3, 4])
    errors = tuple(random.choice(_CLOCK_ERRORS_S) for _ in range(n))
    following = {"replicas": 2, "one_copy_per_host": False, "shared_memory": False, "clock_errors": errors}
    return replace(events.of_the_manual(random), n=n, regions=("eu",), workers=1, **following)


def _rolling_restart(random: Random, set_up: SetUp) -> Iterator[Fault]:
    at = round(random.uniform(1.5, 4), 3)
    for host in random.sample(set_up.replica_hosts, 2):
        yield Fault(at, "deploy", host, random.choice([0.2, 2]))


def _loss_of_a_replica(random: Random, set_up: SetUp) -> Iterator[Fault]:
    kind = random.choice(["crash", "crash", "power", "pause"])
    fault = Fault(round(random.uniform(1.5, 4), 3), kind, random.choice(set_up.replica_hosts), random.choice([2, 6]))
    yield fault._replace(loses_disk=kind != "pause" and random.random() < 0.3)


@contextmanager
def placed(set_up: SetUp) -> Iterator[None]:
    """Make the nodes of the web hosts followers, with the errors of their clocks. A `Simulation` has no such hosts."""
    place = Placement._placed
    errors = dict(zip(set_up.hosts, set_up.clock_errors, strict=False))

    def place_by_host(placement: Placement, arguments: Mapping) -> Mapping:
        found = place(placement, arguments)
        machine = current().process.machine
        if not found["peers"]:
            return found
        seeds = found["peers"][set_up.n :]
        if machine.name in set_up.replica_hosts:
            return {**found, "peers": seeds, "one_copy_per_host": False}
        machine.clock.skew_ms = round(1_000 * errors.get(machine.name, 0))
        return {**found, "peers": seeds, "follow": True, "path": None}

    with pytest.MonkeyPatch.context() as patch:
        if set_up.replicas:
            patch.setattr(Placement, "_placed", place_by_host)
        yield
