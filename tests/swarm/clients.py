"""What the workloads share when they draw their requests: times, workers and entry points."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import inf
from random import Random

from tests.swarm.entry_points import ENTRY_POINTS
from tests.swarm.plan import Request, SetUp

BUSY_S = 10.0
"""Requests arrive for so long."""

AT_THE_END = inf
"""The time of a request that is made when the cluster has recovered from all faults."""


def _some(random: Random, items: Sequence) -> list:
    """At least one of the items."""
    return random.sample(items, random.randint(1, len(items)))


class Clients:
    def __init__(self, random: Random, set_up: SetUp) -> None:
        self.random = random
        self.set_up = set_up
        self._stickiness = random.choice([0, 0.8, 1])
        self._homes: dict[str, tuple[str, int]] = {}

    def keys(self, call: str, kind: str, count: int) -> list[str]:
        """Keys such as "django-lock-0". Each names its entry point, which is one that offers `call`."""
        usable = [name for name in ENTRY_POINTS if name != "django" or self.set_up.django]
        chosen = _some(self.random, [name for name in usable if hasattr(ENTRY_POINTS[name], call)])
        return [f"{self.random.choice(chosen)}-{kind}-{number}" for number in range(count)]

    def times(self, count: int) -> list[float]:
        """Moments in order, of which many are so close that their requests race."""
        times = [self.random.uniform(0, BUSY_S / 4)]
        while len(times) < count:
            if self.random.random() < 0.35:
                times.append(times[-1] + self.random.choice([0, 0.001, 0.02, 0.1, 0.3]))
            else:
                times.append(self.random.uniform(0, BUSY_S))
        return sorted(round(at, 3) for at in times)

    def request(self, at: float, name: str, key: str, *args: object, sticky: bool = False) -> Request:
        """A request to any worker. With `sticky`, the load balancer may prefer one worker for each key."""
        worker = self._worker()
        if sticky and self.random.random() < self._stickiness:
            worker = self._homes.setdefault(key, worker)
        return Request(at, *worker, entry_point_of(key), name, (key, *args))

    def at_the_end(self, name: str, key: str, *args: object) -> Iterator[Request]:
        """The same request to each host."""
        for host in self.set_up.hosts:
            yield self.request(AT_THE_END, name, key, *args)._replace(host=host)

    def crawls(self) -> Iterator[Request]:
        """Pages that fill the cache, and are never read again."""
        for number in range(self.random.choice([1, 1, 2])):
            at = round(self.random.uniform(0, 0.6 * BUSY_S), 3)
            for host in self.random.choice([self.set_up.hosts, _some(self.random, self.set_up.hosts)]):
                yield self.request(at, "crawl", f"node-page-{number}-{host}", self.set_up.maxsize)._replace(host=host)

    def _worker(self) -> tuple[str, int]:
        return self.random.choice(self.set_up.hosts), self.random.randrange(self.set_up.workers)


def entry_point_of(key: str) -> str:
    return key.partition("-")[0]
