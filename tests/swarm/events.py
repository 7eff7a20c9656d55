"""Plans around one event in the life of the manual's service: a bulk job, a full disk, or a join from a copy."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random
from types import ModuleType

from tests.swarm import filling, next_requests, scenes
from tests.swarm.clients import Clients
from tests.swarm.plan import NOTED_TTL, Fault, Plan, Request, SetUp
from tests.swarm.workloads import codes, counters, jobs, loads, locks, sessions, times, values


def of_the_manual(random: Random) -> SetUp:
    """The production preset and the middleware, with two hosts in a region."""
    [(n, regions, workers)] = random.choices([(2, ("eu",), 2), (3, ("eu", "us"), 1), (3, ("eu",), 1)], [2, 2, 1])
    django = random.random() < 0.3
    return SetUp(
        n,
        regions,
        workers,
        one_copy_per_host="process",
        preset=True,
        middleware=True,
        disk=True,
        shared_memory=random.random() < 0.7,
        django=django,
        session_alias=django,
        session_ttl=NOTED_TTL,
    )


def traffic(seed: int, set_up: SetUp, faults: Sequence[Fault], *sources: ModuleType) -> Iterator[Request]:
    """The requests of `sources`, without the clears, which would remove what the event has left."""
    for source in (*sources, next_requests):
        requests = source.requests(Clients(Random(f"{seed} {source.__name__}"), set_up, faults))
        yield from (request for request in requests if request.name != "clear")


def bulk_job(seed: int) -> Plan:
    """Users go on beside a job. A third host may be dead or cut off meanwhile."""
    random = Random(seed)
    set_up = replace(of_the_manual(random), job_bytes=jobs.MAX_BYTES)
    faults = []
    if set_up.n == 3 and random.random() < 0.5:
        third = "us-1" if "us" in set_up.regions else "eu-3"
        faults.append(Fault(jobs.BEGINS_AT, random.choice(["cut", "power"]), third, 7))
    return Plan.of(seed, set_up, [*faults, *traffic(seed, set_up, faults, jobs, sessions, locks, codes, counters)])


def full_disk(seed: int) -> Plan:
    """Disks fill while users log out. Then all hosts restart together, so only their folders are left."""
    random = Random(seed)
    set_up = replace(of_the_manual(random), shared_memory=False)  # `full_disks` would fill that too
    restart = Fault(set_up.busy_s + 3, random.choice(["deploy", "deploy", "crash"]), "all", 3)
    [freed_at] = random.choices([restart.at + 2.5, 5], [3, 1])
    full = Fault(3, "full", random.choice(["all", "all", "eu-1"]), freed_at - 3)
    faults = [full, restart]
    if random.random() < 0.3:
        faults.append(Fault(4, "kill", "eu-1", 0.2, process=0))
    requests = list(traffic(seed, set_up, faults, sessions, values, loads))
    clients = Clients(random, set_up, faults)
    for user in clients.keys("log_in", "leaver", 4):
        requests.append(clients.request(0, "log_in", user))
        requests.append(clients.request(round(random.uniform(3, 9), 3), "log_out", user, False))
        requests += clients.at_the_end("visit", user)
    return Plan.of(seed, set_up, [*faults, *requests])


def join_from_a_copy(seed: int) -> Plan:
    """A new host copies the folder of its neighbour. That one is then replaced too, so only the copy is left."""
    random = Random(seed)
    set_up = replace(of_the_manual(random), maxsize=random.choice([None, 200]))
    join = Fault(round(random.uniform(3, 6), 3), "deploy", "eu-2", 0.2, loses_disk=True)
    faults = [join, Fault(set_up.busy_s + 2, random.choice(["deploy", "crash"]), "eu-1", 0.2, loses_disk=True)]
    requests = traffic(seed, set_up, faults, sessions, values, counters, codes, filling, times)
    return Plan.of(seed, set_up, [*faults, *requests, *scenes.requests(Clients(random, set_up, faults), [join])])
