"""Measurements of the run: traffic of each service, and write-to-visible times for each pair of regions.

Decision: some writes are late by design, because their region was cut off or the receiver was not running. They are
counted as "late" and not timed. Otherwise every p99 would be the length of the cut.
"""

from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from crdtcache.demo.scenario import Geography
from crdtcache.demo.verdict import percentile

_RATE_WINDOW = 3.0  # the board's requests per second are averaged over this many seconds


class Downtime(NamedTuple):
    """A period, in monotonic seconds, in which the region or service `place` was cut off or not running."""

    place: str
    began: float
    ended: float


class WriteDelay(NamedTuple):
    """One pair of regions: ms between a write and the event that shows it elsewhere."""

    source: str
    target: str
    one_way_ms: float
    p50: float | None
    p99: float | None
    samples: int
    late: int


class Latencies:
    """Collects replication delays for each pair of regions. Writes that met an outage are counted, not timed."""

    def __init__(self, world: Geography) -> None:
        self._world = world
        self._regions = {service.name: service.region for service in world.services}
        self._samples: dict[tuple[str, str], list[float]] = defaultdict(list)
        self._late: dict[tuple[str, str], int] = defaultdict(int)
        self._downtimes: list[Downtime] = []

    def begin(self, place: str, at: float) -> None:
        """From `at` on, writes from or to `place` count as late."""
        self._downtimes.append(Downtime(place, at, float("inf")))

    def end(self, place: str, at: float) -> None:
        """The outage of `place` ended at `at`."""
        self._downtimes = [o._replace(ended=min(o.ended, at)) if o.place == place else o for o in self._downtimes]

    def add(self, source: str, target: str, sent: float, ms: float) -> None:
        """One write of the service `source` at `sent` (monotonic s) was visible at `target` `ms` later."""
        pair = self._regions[source], self._regions[target]
        if any(self._hit(o, source, target) and o.began - ms / 1000 <= sent <= o.ended for o in self._downtimes):
            self._late[pair] += 1
        else:
            self._samples[pair].append(ms)

    def _hit(self, outage: Downtime, source: str, target: str) -> bool:
        if outage.place in self._regions:
            return outage.place in {source, target}
        return (self._regions[source] == outage.place) != (self._regions[target] == outage.place)

    def table(self) -> list[WriteDelay]:
        """The median and p99 delay for each pair of regions, in the order of `Geography.regions`."""
        rows = []
        for source in self._world.regions:
            for target in self._world.regions:
                taken = self._samples[source, target]
                p50, p99 = percentile(taken, 0.50), percentile(taken, 0.99)
                one_way = self._world.one_way_ms(source, target)
                rows.append(WriteDelay(source, target, one_way, p50, p99, len(taken), self._late[source, target]))
        return rows


@dataclass
class ServiceFigures:
    """The last report of one service, and its request rate over the last few reports."""

    name: str
    region: str
    pid: int = 0
    state: str = "starting"
    keys: int = 0
    digest: str = ""
    peers: int = 0
    # The requests, hits and other counts of this service, summed over its restarts.
    counts: dict[str, int] = field(default_factory=dict)
    _base: dict[str, int] = field(default_factory=dict)  # the part of `counts` from its earlier processes
    _recent: deque[tuple[float, int]] = field(default_factory=deque)

    def report(self, at: float, fields: dict[str, Any]) -> None:
        """Update the keys, peers and counts from a report of the service, received at the monotonic time `at`."""
        self.keys, self.digest, self.peers = fields["keys"], fields["digest"], fields["peers"]
        self.counts = {name: self._base.get(name, 0) + count for name, count in fields["counts"].items()}
        self._recent.append((at, self.counts["requests"]))
        while len(self._recent) > 2 and at - self._recent[0][0] > _RATE_WINDOW:
            self._recent.popleft()

    def ended(self, state: str) -> None:
        """Note that the service's process has ended. Its request counts stay, but its keys and peers are reset."""
        self._base = dict(self.counts)
        self._recent.clear()
        self.state, self.pid, self.keys, self.digest, self.peers = state, 0, 0, "", 0

    @property
    def rate(self) -> float:
        """Requests per second."""
        if len(self._recent) < 2:
            return 0.0
        (began, before), (ended, after) = self._recent[0], self._recent[-1]
        return (after - before) / (ended - began) if ended > began else 0.0


class Totals(NamedTuple):
    """Sums over all services and the whole run. A hit is shared if another process had computed the result."""

    requests: int
    hits: int
    shared: int
    saved_ms: float
    worked_ms: float
    overwritten: int

    @property
    def hit_ratio(self) -> float:
        """Hits per request, 0 to 1."""
        return self.hits / self.requests if self.requests else 0.0


def totals(services: list[ServiceFigures]) -> Totals:
    """Add up the counts of `services`."""

    def total(name: str) -> int:
        return sum(each.counts.get(name, 0) for each in services)

    return Totals(
        requests=total("requests"),
        hits=total("hits"),
        shared=total("shared"),
        saved_ms=total("saved_us") / 1000,
        worked_ms=total("worked_us") / 1000,
        overwritten=total("overwritten"),
    )
