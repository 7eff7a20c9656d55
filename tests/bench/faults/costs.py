"""Sends the same traffic through each event, and counts what the healthy hosts see."""

import itertools
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from crdtcache.testing import sleep
from crdtcache.testing.simulation.steps import Logged, Request
from tests.bench.faults.events import Event
from tests.bench.faults.fleet import Fleet

USERS = 20
_OLD_ROWS = 1_200  # so many that their keys fill the index, and key GC runs
_NEW_ROWS = 10  # in a second
_REREAD_S = 12  # the age at which a new row is read again; it has left the memory by then
_MENU_S = 10  # how often all hosts miss the popular query together
_ROUND_S = 5  # how often each user comes

_QUICK_S = 0.1  # a call that takes longer is not normal


@dataclass
class Costs:
    """The requests and warnings of the healthy hosts, from the time at which an event `began`."""

    began: float
    requests: list[Request]
    warnings: list[Logged]

    def after(self, seconds: float) -> Costs:
        began = self.began + seconds
        requests = [each for each in self.requests if each.began >= began]
        return Costs(began, requests, [each for each in self.warnings if each.time >= began])

    def outside(self, from_s: float, to_s: float) -> Costs:
        """The costs without the requests that began in this period."""
        requests = [each for each in self.requests if not from_s <= each.began - self.began < to_s]
        return Costs(self.began, requests, self.warnings)

    def _answers(self, *names: str) -> list[Request]:
        return [each for each in self.requests if each.name in names and each.error is None]

    def loads(self, name: str) -> float:
        """The loads for 100 reads of "roles" or "rows". All of them had been cached."""
        reads = self._answers(name)
        return 100 * sum(each.result for each in reads) / sum(len(each.args[0]) for each in reads)

    def ms(self, percentile: int, name: str | None = None) -> float:
        """A percentile of the durations of all calls, or of those with this `name`."""
        durations = sorted(_duration_s(each) for each in self.requests if name in (None, each.name))
        return 1_000 * durations[math.ceil(percentile * len(durations) / 100) - 1]

    def log_outs(self) -> int:
        return len({token for each in self._answers("logged_out") for token in each.result})

    def errors(self) -> int:
        return sum(each.error is not None for each in self.requests)

    def abnormal(self) -> list[Request]:
        """The requests that were slow, have failed, or have missed a value or a session."""
        return list(filter(_is_abnormal, self.requests))

    def normal_after_s(self) -> float:
        """When the last abnormal request has ended. Infinite if one began in the last ten seconds."""
        abnormal = self.abnormal()
        if any(each.began > self.requests[-1].began - 2 * _ROUND_S for each in abnormal):
            return math.inf
        return max((each.began + _duration_s(each) - self.began for each in abnormal), default=0.0)


def _duration_s(request: Request) -> float:
    assert request.ended is not None
    return request.ended - request.began


def _is_abnormal(request: Request) -> bool:
    has_missed = request.name in ("roles", "rows", "logged_out") and bool(request.result)
    is_slow = _duration_s(request) > _QUICK_S
    return has_missed or is_slow or request.error is not None


class _Traffic:
    """The users live in eu, beside the host that fails. All regions read the permissions, and each has its menu."""

    def __init__(self, fleet: Fleet, healthy: list[str]) -> None:
        self._fleet = fleet
        self._healthy = healthy
        self._anywhere = itertools.cycle(healthy)
        self._local = [host for host in healthy if _region_of(host) == "eu"]
        self._tokens: list[str] = []

    def warm_up(self) -> None:
        """Fill the cache, log the users in, and let each worker time its functions."""
        sim = self._fleet.sim
        for number, host in enumerate(sim.hosts):
            sim.call("menu", host, at=host)
            sim.call("roles", range(USERS + number, USERS + number + 1), at=host)
            sim.call("add_rows", range(number, number + 1), at=host)
        for first in range(0, _OLD_ROWS, 100):
            sim.call("add_rows", range(first, first + 100))
            sleep(0.3)
        for second in range(-_REREAD_S, 0):
            sim.call("add_rows", _rows_of(second))
        self._tokens = [sim.call("log_in", user) for user in range(USERS)]
        sim.call("roles", range(USERS))
        sleep(1)

    def second(self, second: int) -> Iterator[Request]:
        """Make the requests of one second."""
        sim = self._fleet.sim
        local = [host for host in self._local if self._fleet.is_ready(host)]
        host = local[second % len(local)]
        users = range(second % _ROUND_S, USERS, _ROUND_S)
        yield sim.request("log_in", USERS + second % USERS, at=host)
        yield sim.request("logged_out", [self._tokens[user] for user in users], at=host)
        yield sim.request("roles", users, at=next(self._anywhere))
        yield sim.request("add_rows", _rows_of(second), at=host)
        yield sim.request("rows", _rows_of(second - _REREAD_S), at=host)
        sleep(0.5)
        if second % _MENU_S == 0:
            for each in self._healthy:
                yield sim.request("menu", f"{_region_of(each)} {second}", at=each)
        sleep(0.5)


def _region_of(host: str) -> str:
    return host.partition("-")[0]


def _rows_of(second: int) -> range:
    first = _OLD_ROWS + (second + _REREAD_S) * _NEW_ROWS
    return range(first, first + _NEW_ROWS)


def measure(event: Event, sizes: Mapping[str, int], seed: int = 0) -> Costs:
    """Run `event` on a new fleet with so many hosts in each region."""
    fleet = Fleet(sizes, event.tuning, seed)
    sim = fleet.sim
    healthy = [host for host in sim.hosts if event.victim not in (host, _region_of(host))]
    with fleet.running():
        traffic = _Traffic(fleet, healthy)
        traffic.warm_up()
        began = sim.now
        event.begin(fleet)
        requests = [each for second in range(event.seconds) for each in traffic.second(second)]
        while any(each.ended is None for each in requests):
            sleep(1)
    warnings = [each for each in sim.log if each.time >= began and each.process.startswith(tuple(healthy))]
    return Costs(began, [each for each in requests if each.answered], warnings)
