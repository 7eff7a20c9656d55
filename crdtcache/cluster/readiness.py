"""Whether a node holds what its peers hold, so that it can serve.

A node that has been ready stays ready while it runs, also without peers, because it still holds their entries.

Decision: a probe also passes a node that has called its peers in vain for half a minute. Otherwise the last machine of
a service would stay out of service after a restart, for want of a cache. A node that a peer refuses is not passed, so
a deploy with a wrong secret stops at the first node.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager

from crdtcache.core.replica import Peer, Replica
from crdtcache.errors import JoinRefused
from crdtcache.network.lifecycle import Life

__all__ = ["Readiness"]

_IN_VAIN_S = 30.0
_FILL_S = 10.0  # the longest that Redis clients are refused because peers fill the node


class Readiness:
    """The readiness of one node. `has_seeds`: whether the node was given `peers=`.

    `beside`: whether the full node of its host is ready, if there is one.
    """

    def __init__(
        self,
        replica: Replica,
        lock: AbstractContextManager[object],
        life: Life,
        *,
        has_seeds: bool,
        beside: Callable[[], bool] = lambda: True,
    ) -> None:
        self._replica = replica
        self._lock = lock
        self._life = life
        self._has_seeds = has_seeds
        self._beside = beside
        self._was_ready = False
        self._refills, self._former = False, ""
        self._started = time.monotonic()

    def restart(self) -> None:
        """Forget that the node was ready: it starts again."""
        self._was_ready = self._refills = False
        self._started = time.monotonic()

    def refill(self, former: str) -> None:
        """The node held few keys, and has become the full one of its host. Other hosts fill it, if there are any.

        `former`: the full node before it, if that was killed. Others learn only later that it has ended.
        """
        self.restart()
        self._refills, self._former = True, former

    @property
    def alone(self) -> bool:
        """Whether the node has no peer to look for: it was given none, or only its own address."""
        driver = self._life.driver
        return not self._has_seeds or (driver is not None and driver.names_only_itself)

    def is_ready(self, min_peers: int | None = None, coverage: float = 1.0) -> bool:
        """Whether enough peers are connected, and at least the share `coverage` of their entries is here."""
        driver = self._life.driver
        if driver is not None and not driver.running:
            return False  # it failed and is started again: nothing arrives here
        if not self._was_ready and not self._beside():
            return False
        with self._lock:
            peers = self._replica.peers()
            up = [peer for peer in peers if peer.connected]
            usual = 0 if self.alone or (self._refills and peers) else 1
            needed = min_peers if min_peers is not None else 0 if self._was_ready and driver is not None else usual
            rows = self._replica.map.context.frontier  # a peer has no row here until a session has brought its entries
            whole = all(peer.origin in rows or peer.indirect for peer in up) and not self._awaits_others(peers)
            self._was_ready = self._was_ready or (len(up) >= usual and whole and self._replica.caught_up())
            return len(up) >= needed and whole and self._replica.caught_up(coverage)

    def can_serve(self) -> bool:
        """Whether lookups find what the peers hold. Once the node was ready, this is so as long as it runs.

        Under steady writes some are always on their way, so `is_ready` changes many times a second.
        """
        driver = self._life.driver
        return self.is_ready() or (self._was_ready and driver is not None and driver.running)

    def is_filling(self) -> bool:
        """Whether the node cannot serve yet, and clients should wait. It ends after 10 s in any case."""
        return time.monotonic() - self._started < _FILL_S and not self.can_serve()

    def passes_probe(self) -> bool:
        """Whether a probe may send requests to this node: it can serve, or no peer can be reached to fill it."""
        driver = self._life.driver
        if self.can_serve():
            return True
        if driver is None or not driver.running or driver.refused[0]:
            return False
        in_vain = time.monotonic() - self._started > _IN_VAIN_S
        return in_vain and not self._connected()

    def is_decided(self, min_peers: int | None, coverage: float) -> bool:
        """Whether a wait can end: the node is ready, or all its seeds have refused it."""
        driver = self._life.driver
        if self.is_ready(min_peers, coverage):
            return True
        return driver is not None and driver.refused[1] and not self._connected()

    def result(self, min_peers: int | None, coverage: float) -> bool:
        """The result of a wait that ends now. Raises `JoinRefused` if a seed refused the node and no peer is up."""
        if self.is_ready(min_peers, coverage):
            return True
        driver = self._life.driver
        if driver is not None and driver.refused[0] and not self._connected():
            raise JoinRefused(driver.refused[0])
        return False

    def _awaits_others(self, peers: list[Peer]) -> bool:
        """Whether other hosts may soon fill this node, or else the other processes of its host with own writes."""
        if self._was_ready or not self._refills or time.monotonic() - self._started > _IN_VAIN_S:
            return False
        alive = [peer for peer in peers if peer.standing == "alive" and peer.name != self._former]
        best = [peer for peer in alive if not peer.indirect] or alive
        return bool(best) and not any(peer.connected for peer in best)

    def _connected(self) -> bool:
        with self._lock:
            return any(peer.connected for peer in self._replica.peers())
