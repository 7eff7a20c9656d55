"""Short stories at the edges of each fault: a key is made, changed once, and read on every host at the end.

Requests at random times seldom meet those edges, and a later write of their key hides what was lost. Each scene has
a key of its own. The workloads judge it like any other.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tests.swarm.clients import Clients, entry_point_of
from tests.swarm.entry_points import ENTRY_POINTS
from tests.swarm.plan import OF_LINKS, Fault, Request, is_in

_SCENES = 12
_SCENES_IF_FULL = 4  # their keys take room that `keeping` counts on


class Story(NamedTuple):
    """Each call is the name of a request, followed by its arguments after the key."""

    key: str
    make: tuple
    change: tuple
    read: tuple


class Cue(NamedTuple):
    """When a call is made, and the hosts of which one gets it."""

    at: float
    hosts: Sequence[str]


def requests(clients: Clients, faults: Sequence[Fault]) -> Iterator[Request]:
    if not faults:
        return
    random = clients.random
    for number in range(_SCENES_IF_FULL if clients.set_up.fills else _SCENES):
        [tell] = random.choices([_value, _row, _session, _code, _counter], [5, 4, 2, 1, 1])
        story = tell(clients, f"scene-{number}")
        making, changing = _cues(clients, random.choice(faults))
        yield _request(clients, making, story.key, story.make)
        if random.random() < 0.3:  # so the process has a copy of its own, which the change must reach
            yield _request(clients, making._replace(at=(making.at + changing.at) / 2), story.key, story.read)
        yield _request(clients, changing, story.key, story.change)
        name, *args = story.read
        yield from clients.at_the_end(name, story.key, *args)


def _request(clients: Clients, cue: Cue, key: str, call: tuple) -> Request:
    name, *args = call
    request = clients.request(round(max(0, cue.at), 3), name, key, *args)
    return request._replace(host=clients.random.choice(cue.hosts))


def _cues(clients: Clients, fault: Fault) -> tuple[Cue, Cue]:
    """The cues for making a key and for changing it."""
    random = clients.random
    hosts = clients.set_up.hosts
    struck = [host for host in hosts if is_in(host, fault.place)]
    spared = [host for host in hosts if host not in struck] or hosts
    lasts = min(fault.lasts, 8)
    inside = fault.at + random.uniform(0, lasts)
    if fault.kind in OF_LINKS and random.random() < 0.5:  # the change comes from a side that has never seen the key
        one, other = random.sample([struck, spared], 2)
        return Cue(fault.at + random.uniform(0, 0.2), one), Cue(inside + 0.25, other)
    just_before = fault.at - random.choice([0.001, 0.05, 0.7, 2])
    just_after = fault.at + lasts + random.choice([0.001, 0.3])
    [changing] = random.choices(
        [Cue(just_before, struck), Cue(inside, struck), Cue(inside, spared), Cue(just_after, hosts)], [4, 2, 2, 1]
    )
    return Cue(min(changing.at, fault.at) - random.choice([0.1, 1, 4]), hosts), changing


# ---- stories ------------------------------------------------------------------------------------------------------


def _value(clients: Clients, name: str) -> Story:
    random = clients.random
    [key] = clients.keys("put", name, 1)
    ways = ENTRY_POINTS[entry_point_of(key)]
    overwrite = ("put", "v1", None, random.choice(ways.WRITES))
    delete = ("delete", random.choice(["one", "many"]))
    return Story(key, ("put", "v0", None, "one"), random.choice([overwrite, delete]), ("get", "one"))


def _row(clients: Clients, name: str) -> Story:
    [key] = clients.keys("load", name, 1)
    loaders = ENTRY_POINTS[entry_point_of(key)].LOADERS
    # The clear of the namespace would remove the stale values of other rows before anybody reads them.
    loader = clients.random.choice([each for each in loaders if each != "namespace"])
    return Story(key, ("load", loader, 0.002), ("change", loader), ("load", loader, 0))


def _session(clients: Clients, name: str) -> Story:
    random = clients.random
    [user] = clients.keys("log_in", name, 1)
    change = random.choice([("save", 1, 0), ("log_out", False), ("log_out", True)])
    return Story(user, ("log_in",), change, ("visit",))


def _code(clients: Clients, name: str) -> Story:
    [key] = clients.keys("redeem", name, 1)
    return Story(key, ("redeem",), ("redeem",), ("redeem",))


def _counter(clients: Clients, name: str) -> Story:
    [key] = clients.keys("incr", name, 1)
    return Story(key, ("incr", 1), ("incr", 4), ("count",))
