"""Plans in which the changes of one key come within milliseconds, and the clocks are 20 to 200 ms off."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random

from tests.swarm import events, stories
from tests.swarm.clients import Clients
from tests.swarm.plan import Fault, Plan, Request, SetUp

_BEGIN_S = 2  # the clocks have stepped by then
_KEYS = 14
_APART_S = 0.6


def _skews(random: Random, set_up: SetUp) -> list[Fault]:
    """The clocks of all hosts but one are off, until the last read."""
    lasts = _BEGIN_S + _KEYS * _APART_S + 2
    hosts = random.sample(set_up.hosts, set_up.n - 1)
    return [
        Fault(0, "skew", host, lasts, by=random.choice([-1, 1]) * random.randint(20, 200) / 1_000) for host in hosts
    ]


def _set_up(random: Random) -> SetUp:
    return replace(events.of_the_manual(random), workers=2)


def _near(random: Random, request: Request, at: float, within_s: float) -> Request:
    return request._replace(at=at + random.uniform(0, within_s))


def close_writes(seed: int) -> Plan:
    """A small write or a delete, and a large value of the same key within 3 ms."""
    random = Random(seed)
    set_up = replace(_set_up(random), rate=2_500_000)
    faults = _skews(random, set_up)
    clients = Clients(random, set_up, [])
    steps = [each for number in range(_KEYS) for each in _two_writes(clients, number)]
    return Plan.of(seed, set_up, [*faults, *steps])


def _two_writes(clients: Clients, number: int) -> Iterator[Request]:
    random = clients.random
    at = _BEGIN_S + number * _APART_S
    story = stories.value(clients, f"close-{number}")
    hosts = clients.set_up.hosts
    reads = tuple(clients.call(at, host, story.key, story.read) for host in hosts for _ in range(2))
    yield clients.call(at - 0.4, random.choice(hosts), story.key, story.make)._replace(then=reads)
    small = clients.call(at, random.choice(hosts), story.key, story.change)._replace(then=reads)
    value = random.randbytes(random.choice([40_000, 300_000, 300_000]))
    large = clients.request(at, "put", story.key, value, None, "one")
    if random.random() < 0.5:  # then one delta may stand for both
        large = large._replace(host=small.host)
    within_s = random.choice([0, 0.0005, 0.003])
    yield _near(random, small, at, within_s)
    yield _near(random, large, at, within_s)
    yield from clients.at_the_end("get", story.key, "one")


def close_invalidations(seed: int) -> Plan:
    """One host changes a row and loads it. Another one changes it again before it has heard of that."""
    random = Random(seed)
    set_up = _set_up(random)
    delay_s = random.choice([0.004, 0.015])
    faults = _skews(random, set_up)
    faults.append(Fault(0, "delay", random.choice(set_up.hosts), faults[0].lasts, by=delay_s))
    clients = Clients(random, set_up, [])
    steps = [each for number in range(_KEYS) for each in _two_changes(clients, number, delay_s)]
    return Plan.of(seed, set_up, [*faults, *steps])


def _two_changes(clients: Clients, number: int, delay_s: float) -> Iterator[Request]:
    random = clients.random
    at = _BEGIN_S + number * _APART_S
    story = stories.row(clients, f"close-{number}", takes=random.choice([0, 0, 0.05]))
    hosts = clients.set_up.hosts
    first, second = random.sample(hosts, 2)
    if random.random() < 0.7:  # otherwise the key and its tags are new
        yield clients.call(at - 0.4, first, story.key, story.make)
    if random.random() < 0.8:
        yield clients.call(at, first, story.key, story.change)
    yield clients.call(at + 0.001, first, story.key, story.make)
    reads = tuple(clients.call(at, host, story.key, story.read) for host in hosts)
    change = clients.call(at, second, story.key, story.change)._replace(then=reads)
    yield _near(random, change, at + 0.002, delay_s)
    yield from clients.at_the_end(story.read[0], story.key, *story.read[1:])
