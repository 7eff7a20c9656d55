"""Plans in which one host is slow for so long that it leaves the in-sync set (docs/waiting.md)."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random

from tests.swarm.clients import Clients
from tests.swarm.plan import Fault, Request, SetUp

SHARE = 0.15  # of the plans without the production set-up, whose regions are too small to have a minority

# The first two are hiccups, which justify no wrong answer.
_AMOUNTS = {"delay": [0.05, 0.15], "stutter": [0.2, 0.45], "loss": [0.1]}


def with_a_majority(set_up: SetUp) -> SetUp:
    return replace(set_up, n=3, regions=("eu",), max_bytes=None)


def fault(random: Random, set_up: SetUp) -> Fault:
    [kind] = random.choices(list(_AMOUNTS), [3, 2, 1])
    return Fault(0, kind, random.choice(set_up.hosts), random.choice([6, 12, 12]), random.choice(_AMOUNTS[kind]))


def requests(clients: Clients, slow: str) -> Iterator[Request]:
    """Users who log in and out elsewhere, and whose next request reaches the slow host."""
    random = clients.random
    others = [host for host in clients.set_up.hosts if host != slow]
    for number, user in enumerate(clients.keys("log_in", "roamer", 10)):
        at = round(1.3 * number + random.uniform(0, 0.3), 3)
        visit = clients.request(at, "visit", user)._replace(host=slow)
        for write in clients.request(at, "log_in", user), clients.request(at + 2, "log_out", user, False):
            yield write._replace(host=random.choice(others), then=(visit,))
        yield clients.request(round(at + random.uniform(1, 2), 3), "save", user, 1, 0)._replace(host=slow)
        yield visit._replace(at=at + 3, host=random.choice(others))
