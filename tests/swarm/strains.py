"""Plans in which the region keeps a healthy replica, and the cache may yet be in doubt. No user may pay for that."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random

from tests.swarm import events, scenes, stories
from tests.swarm.clients import AT_THE_END, Clients
from tests.swarm.plan import Fault, Plan, Request, SetUp
from tests.swarm.workloads import codes, counters, loads, locks, sessions, tokens, values

_HOSTS = ("eu-1", "eu-2")
_QUERY_S = 0.02


def _in_one_region(random: Random) -> SetUp:
    set_up = events.of_the_manual(random)
    return replace(set_up, n=random.choice([2, 2, 3]), regions=("eu",))


# ---- large values -------------------------------------------------------------------------------------------------


def large_values(seed: int) -> Plan:
    """Users log in and out while large values travel. The thin link is no fault, so it exempts nothing."""
    random = Random(seed)
    size = random.choice([1_500_000, 3_000_000, 6_000_000])
    set_up = replace(_in_one_region(random), rate=round(size / random.uniform(2, 3.5)))
    clients = Clients(random, set_up, [])
    steps = []
    for at, key in zip([1, 6], clients.keys("put", "export", 2), strict=True):
        here, there = random.sample(_HOSTS, 2)
        download = clients.request(at, "get", key, "one")._replace(host=there)
        export = clients.request(at, "put", key, random.randbytes(size), None, "one")
        steps.append(export._replace(host=here, then=(download,)))
        steps += _bystanders(clients, export.at, here, there)
    return Plan.of(seed, set_up, [*steps, *events.traffic(seed, set_up, [], locks, codes, counters)])


def _bystanders(clients: Clients, begin: float, here: str, there: str) -> Iterator[Request]:
    """Each makes a change on one host, and reads it on the other the moment that it is confirmed."""
    random = clients.random
    for number in range(12):
        tell = random.choice([stories.session, stories.session, stories.value, stories.row])
        story = tell(clients, f"bystander-{begin}-{number}")
        at = round(begin + 0.25 * number + random.uniform(0, 0.1), 3)
        writer, reader = (here, there) if number % 4 else (there, here)
        read = clients.call(at, reader, story.key, story.read)
        yield clients.call(at - 0.6, writer, story.key, story.make)._replace(then=(read,))
        yield clients.call(at, writer, story.key, story.change)._replace(then=(read,))


# ---- views that go on after their calls ---------------------------------------------------------------------------


def busy_views(seed: int) -> Plan:
    """Views use the cache, and then work on. Meanwhile one holds the GIL, or their replica is killed or stalls."""
    random = Random(seed)
    set_up = events.of_the_manual(random)
    worker = random.randrange(set_up.workers)
    gil = Fault(0, "stall", "", random.choice([4, 5]), process=worker)
    kill = Fault(0, "kill", "", 0.2, process="replica")
    stall = Fault(0, "stall", "", random.choice([5, 8]), process="replica")
    episodes = random.choice([(gil, kill), (gil, stall), (kill, stall), (kill, gil)])
    begins = 1.5, round(1.5 + episodes[0].lasts + 3.5, 3)
    faults = [each._replace(at=at, place=random.choice(_HOSTS)) for each, at in zip(episodes, begins, strict=True)]
    clients = Clients(random, set_up, faults)
    steps = [*faults, *events.traffic(seed, set_up, faults, sessions, tokens, random.choice([values, loads, locks]))]
    for fault in faults:
        steps += views_during(clients, fault, fault.place, worker)
        steps += around_a_failover(clients, fault, fault.place)
    return Plan.of(seed, set_up, steps)


def views_during(clients: Clients, fault: Fault, host: str, worker: int) -> Iterator[Request]:
    """Views of one worker that have made each kind of change when `fault` strikes, and respond after that."""
    for tell in stories.counter, stories.value, stories.row, stories.session, stories.code:
        story = tell(clients, f"busy-{tell.__name__}-{fault.at}")
        if tell is not stories.code:
            yield clients.call(fault.at - 1, host, story.key, story.make)
        # The count comes last, or the wait of a log-out would confirm it too.
        lead_s = _QUERY_S / 2 if tell is stories.counter else _QUERY_S
        # A view that ends first after a stall gets ahead of the threads that would notice it.
        works_s = lead_s + clients.random.choice([0.001, 0.2])
        yield clients.call(fault.at - lead_s, host, story.key, story.change)._replace(worker=worker, works_s=works_s)
        yield from clients.at_the_end(story.read[0], story.key, *story.read[1:])


def around_a_failover(clients: Clients, fault: Fault, host: str) -> Iterator[Request]:
    """Users whose requests alternate between `host` and its region, from the start of `fault` until after its end."""
    random = clients.random
    others = [each for each in _HOSTS if each != host]
    for number in range(10):
        at = fault.at + 0.05 + number * (fault.lasts + 2.5) / 10
        tell = random.choice([stories.session, stories.value, stories.row, stories.counter])
        story = tell(clients, f"failover-{fault.at}-{number}")
        writer, reader = random.sample([host, random.choice(others)], 2)
        read = clients.call(at, reader, story.key, story.read)
        yield clients.call(fault.at - 1, writer, story.key, story.make)._replace(then=(read,))
        yield clients.call(at, writer, story.key, story.change)._replace(then=(read,))
        [code] = clients.keys("redeem", f"fresh-{fault.at}-{number}", 1)
        yield clients.call(at, host, code, ("redeem",))
        yield clients.request(AT_THE_END, "redeem", code)


# ---- reloads ------------------------------------------------------------------------------------------------------

_BESIDE_A_RELOAD = [
    Fault(0, "power", "eu-2", 14),
    Fault(0, "power", "eu-2", 14),
    Fault(0, "pause", "eu-2", 14),
    Fault(0, "cut", "eu-2", 14),
    Fault(0, "crash", "eu-2", 8),
    Fault(0, "kill", "eu-2", 0.2, process="replica"),
    Fault(0, "kill", "eu-1", 0.2, process="replica"),
    Fault(0, "stall", "eu-1", 5, process="replica"),
]


def reloads(seed: int) -> Plan:
    """The server of eu-1 replaces its workers, in calm times and then during another fault."""
    random = Random(seed)
    set_up = events.of_the_manual(random)
    if random.random() < 0.6:  # then no third host can take the entries of a replica that leaves
        set_up = replace(set_up, n=2, regions=("eu",))
    other = random.choice(_BESIDE_A_RELOAD)._replace(at=4)
    later = round(other.at + random.uniform(0.1, min(other.lasts, 6)), 3)
    faults = [other, *(Fault(at, "reload", "eu-1", random.choice([0, 0.3, 1, 1])) for at in (1.5, later))]
    clients = Clients(random, set_up, faults)
    workloads = [sessions, *random.sample([values, loads, locks, codes, counters], 2)]
    requests = [*events.traffic(seed, set_up, faults, *workloads), *scenes.requests(clients, faults)]
    for number in range(3):  # the new workers serve these users while the other fault may still last
        story = stories.session(clients, f"reloaded-{number}")
        moments = later - 0.05, later + 1.5, later + 5.5
        calls = story.change, story.read, story.read
        requests.append(clients.call(0.5, "eu-1", story.key, story.make))
        requests += [clients.call(at, "eu-1", story.key, call) for at, call in zip(moments, calls, strict=True)]
    return Plan.of(seed, set_up, [*faults, *requests])
