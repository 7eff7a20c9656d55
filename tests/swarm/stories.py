"""What happens to one key: it is made, changed once, and read. `scenes` decides when and where."""

from typing import NamedTuple

from tests.swarm.clients import Clients, entry_point_of
from tests.swarm.entry_points import ENTRY_POINTS
from tests.swarm.workloads.loads import CLEARING


class Story(NamedTuple):
    """Each call is the name of a request, followed by its arguments after the key."""

    key: str
    make: tuple
    change: tuple
    read: tuple


def value(clients: Clients, name: str) -> Story:
    random = clients.random
    [key] = clients.keys("put", name, 1)
    ways = ENTRY_POINTS[entry_point_of(key)]
    make = ("put", "v0", None, random.choice(ways.WRITES))
    overwrite = ("put", "v1", None, random.choice(ways.WRITES))
    delete = ("delete", random.choice(["one", "many"]))
    return Story(key, make, random.choice([overwrite, delete]), ("get", random.choice(ways.READS)))


def expiring_value(clients: Clients, name: str) -> Story:
    """Its expiry comes from a write or a touch, and often falls after the fault."""
    random = clients.random
    [key] = clients.keys("touch", name, 1)
    change = random.choice([("put", "v1", 3, "one"), ("touch", 3)])
    return Story(key, ("put", "v0", 3, "one"), change, ("get", "one"))


def row(clients: Clients, name: str, takes: float = 0.002) -> Story:
    [key] = clients.keys("load", name, 1)
    loaders = ENTRY_POINTS[entry_point_of(key)].LOADERS
    # A clear would remove the stale values of other rows before anybody reads them.
    loader = clients.random.choice([each for each in loaders if each not in CLEARING])
    return Story(key, ("load", loader, takes), ("change", loader), ("load", loader, 0))


def session(clients: Clients, name: str) -> Story:
    [user] = clients.keys("log_in", name, 1)
    change = clients.random.choice([("save", 1, 0), ("log_out", False), ("log_out", True)])
    return Story(user, ("log_in",), change, ("visit",))


def code(clients: Clients, name: str) -> Story:
    [key] = clients.keys("redeem", name, 1)
    return Story(key, ("redeem",), ("redeem",), ("redeem",))


def counter(clients: Clients, name: str) -> Story:
    [key] = clients.keys("incr", name, 1)
    return Story(key, ("incr", 1), ("incr", 4), ("count",))


def lock(clients: Clients, name: str) -> Story:
    """Its first holder stays for longer than the TTL."""
    [key] = clients.keys("hold", name, 1)
    renew = clients.random.random() < 0.7
    brief = ("hold", 2.5, renew, 0, 0)
    return Story(key, ("hold", 2.5, renew, 0, 4), brief, brief)
