"""What the workloads share when they draw their requests: times, workers and entry points."""

from collections.abc import Iterator, Sequence
from itertools import cycle, product
from math import inf
from random import Random

from tests.swarm.entry_points import ENTRY_POINTS
from tests.swarm.plan import Fault, Request, SetUp, is_in, region_of

AT_THE_END = inf
"""The time of a request that is made when the cluster has recovered from all faults."""


def some(random: Random, items: Sequence) -> list:
    """At least one of the items."""
    return random.sample(items, random.randint(1, len(items)))


class Clients:
    def __init__(self, random: Random, set_up: SetUp, faults: Sequence[Fault]) -> None:
        self.random = random
        self.set_up = set_up
        self._faults = faults
        self._workers = list(product(set_up.hosts, range(set_up.workers)))
        self._stickiness = random.choice([0, 0.8, 1])
        self._echoes = random.choice([0, 0.5, 1])
        self._hang_ups = random.choice([0, 0.3])
        self._worker_of: dict[str, tuple[str, int]] = {}

    def keys(self, call: str, kind: str, count: int) -> list[str]:
        """Keys such as "django-lock-0". Each names its entry point, which is one that offers `call`."""
        usable = [name for name in ENTRY_POINTS if self.set_up.django or not name.endswith("django")]
        chosen = some(self.random, [name for name in usable if hasattr(ENTRY_POINTS[name], call)])
        return [f"{self.random.choice(chosen)}-{kind}-{number}" for number in range(count)]

    def times(self, count: int) -> list[float]:
        """Moments in order, of which many are so close that their requests race."""
        times = [self.random.uniform(0, self.set_up.busy_s / 4)]
        while len(times) < count:
            if self.random.random() < 0.35:
                times.append(times[-1] + self.random.choice([0, 0.001, 0.02, 0.1, 0.3]))
            else:
                times.append(self.random.uniform(0, self.set_up.busy_s))
        return sorted(round(at, 3) for at in times)

    def request(self, at: float, name: str, key: str, *args: object, sticky: bool = False) -> Request:
        """A request to any worker. With `sticky`, the load balancer may prefer one worker for each key."""
        worker = self.random.choice(self._workers)
        if sticky and self.random.random() < self._stickiness:
            worker = self._worker_of.setdefault(key, worker)
        return Request(at, *worker, entry_point_of(key), name, (key, *args))

    def call(self, at: float, host: str, key: str, call: tuple) -> Request:
        """A request to any worker of `host`, which makes one `call` of a story."""
        name, *args = call
        return self.request(round(max(0, at), 3), name, key, *args)._replace(host=host)

    def may_hang_up(self, request: Request) -> Request:
        """`request`, whose client may hang up. That cancels an async handler."""
        if self.random.random() >= self._hang_ups:
            return request
        return request._replace(cancelled_after=self.random.choice([0, 0, 0.001, 0.06, 0.3]))

    def has_a(self, kind: str) -> bool:
        """Whether the plan has a fault of this kind."""
        return any(fault.kind == kind for fault in self._faults)

    def in_trouble(self, request: Request) -> Request:
        """`request`, moved to the time and place of a fault, if there is one."""
        if not self._faults:
            return request
        [fault] = self.random.choices(self._faults, [each.lasts for each in self._faults])
        struck = [host for host in self.set_up.hosts if is_in(host, fault.place)]
        host = self.random.choice(struck or self.set_up.hosts)  # all following hosts depend on a replica's host
        return request._replace(at=round(fault.at + self.random.uniform(0, min(fault.lasts, 8)), 3), host=host)

    def echoed(self, write: Request, name: str, *args: object) -> Iterator[Request]:
        """`write`, which another process may read the moment that it returns. That one may have the former value."""
        if self.random.random() >= self._echoes:
            yield write
            return
        others = [worker for worker in self._workers if worker != (write.host, write.worker)]
        weights = [4 if region_of(host) == region_of(write.host) else 1 for host, _ in others]
        [reader] = self.random.choices(others, weights)
        read = Request(max(0, write.at - 0.15), *reader, write.entry_point, name, (write.key, *args))
        if self.random.random() < 0.6:
            yield read
        yield write._replace(then=(read,))

    def in_one_region(self, at: float, key: str, calls: Sequence[tuple]) -> Request:
        """One user's `calls`. Each goes to the next worker of one region, the moment that the former returns."""
        region = self.random.choice(self.set_up.regions)
        workers = [worker for worker in self._workers if region_of(worker[0]) == region]
        self.random.shuffle(workers)
        then = ()
        for (name, *args), worker in zip(reversed(calls), cycle(workers)):
            then = (Request(at, *worker, entry_point_of(key), name, (key, *args), then=then),)
        return then[0]

    def at_the_end(self, name: str, key: str, *args: object) -> Iterator[Request]:
        """The same request to each host."""
        for host in self.set_up.hosts:
            yield self.request(AT_THE_END, name, key, *args)._replace(host=host)


def entry_point_of(key: str) -> str:
    return key.partition("-")[0]
