"""Plans around the outage of a host's replica: a slow start under further faults, and a host without a neighbour."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random

from tests.swarm import events, scenes, stories
from tests.swarm.clients import AT_THE_END, Clients
from tests.swarm.plan import Fault, Plan, Request, SetUp
from tests.swarm.promises import LEASE_S, SPREAD_S
from tests.swarm.workloads import codes, counters, jobs, loads, locks, permissions, sessions, tokens, values

_THIN = 1_000_000  # bytes a second
_LONG_STALL_S = 28  # longer than any call may wait, and too short for the workers to kill their replica

_FIRST_FAULTS = {
    Fault(0, "kill", "", 0.2, process="replica"): 5,
    Fault(0, "crash", "", 0.2): 1,
    Fault(0, "crash", "", 0.2, loses_disk=True): 1,
    Fault(0, "deploy", "", 0.2, loses_disk=True): 1,
}
_FURTHER_FAULTS = {
    Fault(0, "kill", "", 0.2, process="replica"): 4,
    Fault(0, "kill", "", 0.2, process=0): 2,
    Fault(0, "stall", "", 4, process="replica"): 2,
    Fault(0, "crash", "", 0.2): 1,
    Fault(0, "cut", "", 4): 1,
    Fault(0, "pause", "", 2): 1,
}


def slow_start(seed: int) -> Plan:
    """A replica needs seconds to start. Meanwhile up to two further faults strike, on its host or on another."""
    random = Random(seed)
    set_up = events.of_the_manual(random)
    set_up = replace(set_up, read_s=random.choice([1, 2, 4]), transfer_s=random.choice([1, 3]), rate=_THIN)
    faults = list(_around_a_start(random, set_up))
    workloads = [sessions, tokens, *random.sample([values, loads, permissions, locks, codes, counters], 3)]
    clients = Clients(random, set_up, faults)
    requests = [*events.traffic(seed, set_up, faults, *workloads), *scenes.requests(clients, faults)]
    return Plan.of(seed, set_up, [*faults, *requests, *_scenes(clients, faults[0])])


def _around_a_start(random: Random, set_up: SetUp) -> Iterator[Fault]:
    def drawn(weights: dict[Fault, int], at: float, host: str) -> Fault:
        [fault] = random.choices(list(weights), list(weights.values()))
        return fault._replace(at=round(at, 3), place=host)

    first = drawn(_FIRST_FAULTS, random.uniform(2.5, 4), random.choice(set_up.hosts))
    yield first
    for _ in range(random.choice([0, 1, 1, 2])):
        after_s = random.choice([0, random.uniform(0.2, set_up.read_s), random.uniform(0.2, set_up.start_s)])
        yield drawn(_FURTHER_FAULTS, first.at + after_s, random.choice([first.place, *set_up.hosts]))


def without_a_neighbour(seed: int) -> Plan:
    """No other replica of its region can serve the workers of eu-1."""
    random = Random(seed)
    set_up = replace(events.of_the_manual(random), n=2, regions=("eu", "us"), workers=2)
    return random.choice([_killed_in_an_import, _long_stall])(seed, random, set_up)


def _killed_in_an_import(seed: int, random: Random, set_up: SetUp) -> Plan:
    """Only its disk can keep the writes of a lone host."""
    set_up = replace(set_up, n=1, regions=("eu",), job_bytes=4 * jobs.MAX_BYTES, read_s=1)
    kill = Fault(round(jobs.BEGINS_AT + random.uniform(0.05, 0.3), 3), "kill", "eu-1", 0.2, process="replica")
    clients = Clients(random, set_up, [kill])
    return Plan.of(seed, set_up, [kill, *jobs.an_import(clients), *tokens.requests(clients)])


def _long_stall(seed: int, random: Random, set_up: SetUp) -> Plan:
    """One worker starts in the outage, and the other one fills its queue."""
    set_up = replace(set_up, job_bytes=jobs.MAX_BYTES, django=False, session_alias=False)  # so it calls `connect()`
    stall = Fault(2.5, "stall", "eu-1", _LONG_STALL_S, process="replica")
    faults = [stall, Fault(round(random.uniform(2.6, 4), 3), "kill", "eu-1", 0.2, process=0)]
    requests = list(events.traffic(seed, set_up, faults, sessions, tokens, codes))
    if random.random() < 0.5:
        requests.append(Request(stall.at + _LONG_STALL_S - 3, "eu-1", 1, "node", "flood", ("node-flood",)))
    return Plan.of(
        seed, set_up, [*faults, *requests, *_results_without_a_lease(Clients(random, set_up, faults), stall)]
    )


# ---- scenes inside an outage --------------------------------------------------------------------------------------


def _scenes(clients: Clients, outage: Fault) -> Iterator[Request]:
    if outage.process != "replica":
        return
    yield from _results_without_a_lease(clients, outage)
    if clients.random.random() < 0.5:
        yield from _a_response_and_a_kill(clients, outage)


def _on(clients: Clients, hosts: Sequence[str], at: float, key: str, call: tuple) -> Request:
    name, *args = call
    return clients.request(at, name, key, *args)._replace(host=clients.random.choice(hosts))


def _results_without_a_lease(clients: Clients, outage: Fault) -> Iterator[Request]:
    """A worker loads a row in its outage, and reads it again after another host has changed it."""
    others = [host for host in clients.set_up.hosts if host != outage.place]
    begins = outage.at + (LEASE_S if outage.kind == "stall" else 0)
    for number in range(3):
        story = stories.row(clients, f"unleased-{number}")
        load = _on(clients, [outage.place], round(begins + clients.random.uniform(0.05, 1.5), 3), story.key, story.make)
        yield load
        yield _on(clients, others, load.at + 0.1, story.key, story.change)
        yield load._replace(at=load.at + 1.2 + SPREAD_S)


def _a_response_and_a_kill(clients: Clients, outage: Fault) -> Iterator[Request]:
    """A worker confirms a change in its outage, and is killed the moment that it has responded."""
    story = clients.random.choice([stories.row, stories.value])(clients, "confirmed")
    change = _on(clients, [outage.place], outage.at + 0.1, story.key, story.change)
    yield _on(clients, clients.set_up.hosts, 0, story.key, story.make)
    yield change._replace(then=(Fault(0, "kill", change.host, 0.2, process=change.worker),))
    for host in clients.set_up.hosts:
        yield _on(clients, [host], AT_THE_END, story.key, story.read)
