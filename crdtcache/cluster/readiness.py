"""Whether a node can serve, for probes and for `wait_ready`. The rule itself is in `core.members.readiness`.

A node that has been ready stays ready while it runs, also without peers, because it still stores their entries.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sized
from contextlib import AbstractContextManager

from crdtcache.cluster.pause_detector import PauseDetector
from crdtcache.core.replica import Replica
from crdtcache.errors import JoinRefused
from crdtcache.network.state import Run
from crdtcache.process.clocks import TimeSource

__all__ = ["Readiness"]

_FILL_S = 10.0  # the longest that Redis clients are refused while the node bootstraps


class Readiness:
    """The readiness of one node. `has_seeds`: whether the node was given `peers=`.

    `siblings`: the followers on its host, which count as connected peers.
    """

    def __init__(
        self,
        replica: Replica,
        lock: AbstractContextManager[object],
        run: Run,
        clock: TimeSource,
        *,
        has_seeds: bool,
    ) -> None:
        self._replica = replica
        self._lock = lock
        self._run = run
        self._has_seeds = has_seeds
        self.siblings: Callable[[], Sized] = list
        self._former: str | None = None
        self._takes_over = False
        self.pause_detector = PauseDetector(replica.joining.pauses, clock, lambda: run.running)
        self._was_ready = self._begun = False
        self._clock, self._started = clock, time.monotonic()

    def restart(self) -> None:
        """Forget that the node was ready: it starts again."""
        self._was_ready, self._started = False, time.monotonic()
        with self._lock:
            if self._former is not None:
                self._replica.joining.begin_again(self._former)
            else:
                self._replica.joining.begin(seeded=self._has_seeds)
            self._former, self._begun = None, True

    def take_over(self, former: str, *, was_ready: bool) -> None:
        """Note that the node was a follower, and must bootstrap.

        `was_ready`: its upstream was, so it knows the members.

        `former`: that upstream, if it was killed. Others learn only later that it has ended.
        """
        self._former = former if was_ready else None
        self._takes_over = was_ready

    @property
    def alone(self) -> bool:
        """Whether the node has no peer to look for: it was given none, or only its own address."""
        driver = self._run.driver
        return not self._has_seeds or (driver is not None and driver.names_only_itself)

    def is_ready(self, min_peers: int | None = None, coverage: float = 1.0) -> bool:
        """Whether the node has joined, enough peers are connected, and the share `coverage` of their data is here."""
        driver = self._run.driver
        if self._former is not None or (driver is not None and not driver.running):
            return False  # it failed and is started again: nothing arrives here
        behind = self.pause_detector.is_behind()
        with self._lock:
            replica = self._replica
            up = [peer for peer in replica.report.peers() if peer.connected]
            joined = replica.joining.ready if driver is not None else not self._has_seeds
            rows = replica.map.context.frontier  # a peer has no row here until a session has transferred its entries
            whole = all(peer.origin in rows or peer.indirect for peer in up)
            settled = (
                not up or self._has_seeds or (whole and replica.report.caught_up())
            )  # without seeds it joins at once
            self._was_ready = self._was_ready or (joined and settled)
            enough = joined or min_peers == 0 or (coverage < 1.0 and replica.joining.has_source())
            enough, connected = enough and not behind, len(up) + len(self.siblings())
            return (
                enough and connected >= (min_peers or 0) and (not up or (whole and replica.report.caught_up(coverage)))
            )

    def can_serve(self) -> bool:
        """Whether lookups find what the peers store. Once the node was ready, this is so as long as it runs.

        Under steady writes some are always in flight, so `is_ready` changes many times a second.
        """
        driver = self._run.driver
        return self.is_ready() or (self._was_ready and driver is not None and driver.running)

    def is_settled(self) -> bool:
        """Whether a key that is not here is missing. After a takeover, that is so only after the bootstrap."""
        if self._takes_over and (not self._run.running or not self.is_filling()):
            self._takes_over = self._former is not None
        return not self._takes_over

    def is_authoritative(self) -> bool:
        """Whether locks may rely on lookups. True for a node that reaches no member, as on each side of a split."""
        if self._run.driver is None:
            return True
        if not self._begun or self.pause_detector.is_behind():
            return False
        replica = self._replica
        if replica.joining.ready:
            return True
        with self._lock:
            searches = self._takes_over or replica.handover.expects(self._clock.reading())
            return not (replica.joining.has_source() or (searches and time.monotonic() - self._started < _FILL_S))

    def is_filling(self) -> bool:
        """Whether the node cannot serve yet, and clients should wait. It ends after 10 s in any case."""
        return time.monotonic() - self._started < _FILL_S and not self.can_serve()

    def is_refused(self) -> bool:
        """Whether all its seeds have refused the node, so that a wait can end."""
        with self._lock:
            return self._replica.joining.is_hopeless() and bool(self._refusal())

    def result(self, min_peers: int | None, coverage: float) -> bool:
        """The result of a wait that ends now. Raises `JoinRefused` if a seed refuses, and no ready peer is up."""
        if self.is_ready(min_peers, coverage):
            return True
        with self._lock:
            refusal = "" if self._replica.joining.has_source() else self._refusal()
        if refusal:
            raise JoinRefused(refusal)
        return False

    def _refusal(self) -> str:
        driver = self._run.driver
        return driver.refusal if driver is not None else ""
