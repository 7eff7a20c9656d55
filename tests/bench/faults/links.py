"""What a bad link between two regions costs, while the ways over other regions are good.

In the region at one end of each bad link, one host deletes keys and another calls `wait_replicated(to="all")`. Hosts at
both ends read permissions with `partition_ttl`. The first `SETTLING_S` of the fault do not count.
"""

import itertools
import math
import random
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from crdtcache import Node
from crdtcache.testing import Simulation, sleep

SETTLING_S = 5
DETOUR_MS = 140  # one way between the ends of a bad link, over any other region
_DIRECT_MS = 40  # between any two regions of a simulation
_DELETES = 5  # in a second
_USERS = 16

Pair = tuple[str, str]
Fault = Callable[[Simulation, Pair, int], object]


class LinkEvent(NamedTuple):
    title: str
    #: The fault of each bad link. It gets the simulation, the link and its length in seconds, and returns at once.
    faults: dict[Pair, Fault]
    regions: tuple[str, ...] = ("eu", "us", "ap")


class LinkCosts(NamedTuple):
    """Sorted times in ms, and the loads for 100 reads of permissions, all of which had been cached."""

    deletes_ms: list[float]
    waits_ms: list[float]
    loads: float


def percentile(sorted_ms: list[float], share: int) -> float:
    return sorted_ms[math.ceil(share * len(sorted_ms) / 100) - 1]


class _Notes:
    """What the hosts have seen, with the time at which each thing began."""

    def __init__(self) -> None:
        self.deleted: dict[str, float] = {}
        self.arrived: dict[tuple[str, str], float] = {}  # by host and key
        self.waits: list[tuple[float, float]] = []
        self.reads: list[float] = []
        self.loads: list[float] = []


class _Service:
    def __init__(self, notes: _Notes, cache: Node[Any, Any]) -> None:
        self._notes, self._cache = notes, cache

        @cache.cached(key="role:{region}:{user}", ttl="1h", partition_ttl="5s")
        def role(region: str, user: int) -> str:
            notes.loads.append(time.time())
            return f"member {user} of {region}"

        self._role = role

    def fill(self, region: str, seconds: int) -> None:
        self._cache.update({f"token:{region}:{number}": "valid" for number in range(_DELETES * seconds)})
        for user in range(_USERS):
            self._role(region, user)

    def observe(self, host: str) -> None:
        arrived = self._notes.arrived
        self._cache.on("deleted", prefix="token:")(lambda event: arrived.setdefault((host, event.key), time.time()))

    def delete(self, region: str, seconds: int) -> None:
        for number in range(_DELETES * seconds):
            key = f"token:{region}:{number}"
            self._notes.deleted[key] = time.time()
            self._cache.delete(key)
            time.sleep(1 / _DELETES)

    def wait(self, region: str, seconds: int) -> None:
        end = time.time() + seconds
        while (began := time.time()) < end:
            self._cache[f"revoked:{region}"] = began
            has_succeeded = self._cache.wait_replicated(to="all").ok
            self._notes.waits.append((began, time.time() - began if has_succeeded else math.inf))
            time.sleep(0.7)

    def read(self, region: str, seconds: int) -> None:
        for number in range(2 * seconds):
            self._notes.reads.append(time.time())
            self._role(region, number % _USERS)
            time.sleep(0.5)

    def flood(self, seconds: int) -> None:
        """Write 200 kB a second that cannot be compressed."""
        for number in range(10 * seconds):
            self._cache.set(f"bulk:{number}", random.Random(number).randbytes(20_000), "1m")
            time.sleep(0.1)


def _link(kind: str, by: float = 0) -> Fault:
    return lambda sim, pair, seconds: sim.fault(kind, pair[0], seconds, by=by, towards=pair[1])


def _narrow(sim: Simulation, pair: Pair, seconds: int) -> None:
    _link("throttle", 100_000)(sim, pair, seconds)
    sim.request("flood", seconds, at=f"{pair[0]}-1")


def _flapping(sim: Simulation, pair: Pair, seconds: int) -> None:
    """Unlike the other faults it takes its time, so it must be the last one of its event."""
    for _ in range(0, seconds, 8):
        sim.fault("cut", pair[0], 4, towards=pair[1])
        sleep(8)


_EU_US = ("eu", "us")
LINK_EVENTS = {
    "link-calm": LinkEvent("none", {_EU_US: lambda *_: None}),
    "link-cut": LinkEvent("the link is cut", {_EU_US: _link("cut")}),
    "link-lossy": LinkEvent("it loses 30 % of its packets", {_EU_US: _link("loss", 0.3)}),
    "link-slow": LinkEvent("a round trip takes 2 s", {_EU_US: _link("delay", 0.96)}),
    "link-narrow": LinkEvent("it carries 100 kB/s of 200", {_EU_US: _narrow}),
    "link-flapping": LinkEvent("it is 4 s down and 4 s up", {_EU_US: _flapping}),
    "two-links": LinkEvent(
        "five regions: one link is lossy, and one is slow",
        {_EU_US: _link("loss", 0.3), ("sa", "af"): _link("delay", 0.96)},
        ("eu", "us", "ap", "sa", "af"),
    ),
}


def _lengthen_detours(sim: Simulation, event: LinkEvent) -> None:
    """Make each good link half a detour long."""
    for pair in itertools.combinations(event.regions, 2):
        if pair not in event.faults and pair[::-1] not in event.faults:
            sim.fault("delay", pair[0], "1d", by=(DETOUR_MS / 2 - _DIRECT_MS) / 1_000, towards=pair[1])


def measure_link(event: LinkEvent, seconds: int = 25, seed: int = 0) -> LinkCosts:
    """Run `event` for so long, on two hosts in each region."""
    notes = _Notes()
    ends = list(dict.fromkeys(itertools.chain(*event.faults)))
    with Simulation(partial(_Service, notes), 2 * len(event.regions), regions=event.regions, seed=seed) as sim:
        sim._scheduler.after_step = lambda _: None  # record no picture
        _lengthen_detours(sim, event)
        for region in ends:
            sim.call("fill", region, seconds, at=f"{region}-2")
            for host in _hosts_in(region):
                sim.call("observe", host, at=host)
        sleep(3)
        began = time.time()
        for region in ends:
            sim.request("read", region, seconds, at=f"{region}-2")
        for region in dict(event.faults.keys()):
            sim.request("delete", region, seconds, at=f"{region}-1")
            sim.request("wait", region, seconds, at=f"{region}-2")
        for pair, begin in event.faults.items():
            begin(sim, pair, seconds + 2)
        sleep(max(0, began + seconds + 2 - time.time()))
    return _costs_of(notes, event, began + SETTLING_S)


def _hosts_in(region: str) -> list[str]:
    return [f"{region}-1", f"{region}-2"]


def _costs_of(notes: _Notes, event: LinkEvent, since: float) -> LinkCosts:
    deletes_ms = [
        1_000 * (notes.arrived.get((host, key), math.inf) - at)
        for source, target in event.faults
        for key, at in notes.deleted.items()
        if at > since and key.startswith(f"token:{source}:")
        for host in _hosts_in(target)
    ]
    waits_ms = [1_000 * took_s for at, took_s in notes.waits if at > since]
    loads = sum(at > since for at in notes.loads) / sum(at > since for at in notes.reads)
    return LinkCosts(sorted(deletes_ms), sorted(waits_ms), 100 * loads)
