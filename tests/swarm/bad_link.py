"""Plans in which the link between eu and us is bad, while the way over ap is clean."""

from collections.abc import Iterator
from dataclasses import replace
from random import Random

from tests.swarm.clients import Clients
from tests.swarm.plan import Fault, Request, SetUp, region_of

SHARE = 0.3  # of the plans without the production set-up, which has only two regions

_AMOUNTS = {"loss": [0.05, 0.3, 0.3], "delay": [0.3, 1], "throttle": [50_000], "flap": [0.5, 3]}
_BULK_BYTES = 30_000  # in each of two writes a second, which is more than a throttled link carries


def with_a_third_region(random: Random, set_up: SetUp) -> SetUp:
    return replace(set_up, n=random.choice([3, 3, 4]), regions=("eu", "us", "ap"), max_bytes=None)


def faults(random: Random) -> Iterator[Fault]:
    """The link is bad for so long that the routes change. It may be good again while requests still come."""
    [kind] = random.choices([*_AMOUNTS, "cut"], [3, 2, 2, 1, 2])
    if kind != "cut":
        yield Fault(0, kind, "eu", random.choice([7, 12]), random.choice(_AMOUNTS[kind]), towards="us")
        return
    down_s = random.choice([1, 2, 4])
    for at in range(0, 10, 2 * down_s):
        yield Fault(at, "cut", "eu", down_s, towards="us")


def requests(clients: Clients) -> Iterator[Request]:
    """Changes that wait for all, and are read beyond the bad link the moment that they return."""
    random = clients.random
    ends = [[host for host in clients.set_up.hosts if region_of(host) == region] for region in ("eu", "us")]
    for number in range(8):
        key = f"node-detour-{number}"
        writer, reader = map(random.choice, random.sample(ends, 2))
        at = round(1 + 1.1 * number + random.uniform(0, 0.3), 3)
        read = clients.request(at - 0.1, "get", key, "plain")._replace(host=reader)
        yield clients.request(0, "put", key, "v0", None, "one")._replace(host=reader)
        yield read
        yield clients.request(at, "put", key, "v1", None, "all")._replace(host=writer, then=(read,))
        yield from clients.at_the_end("get", key, "one")
    if clients.has_a("throttle"):
        for number in range(16):
            bulk = random.randbytes(_BULK_BYTES).hex()
            yield clients.request(number / 2, "put", f"node-bulk-{number % 2}", bulk, None, "one")._replace(host="eu-1")
