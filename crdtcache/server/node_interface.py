"""What the ports need of their node. Its backend may change between two requests, so they look it up each time."""
# ruff: noqa: D102

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol

from crdtcache.cache.backend import Backend, ToUpstream
from crdtcache.core.entry import Key
from crdtcache.core.replica import Replica


class AllKeys(Protocol):
    """The methods are documented in `cluster.view.Cluster`."""

    def count(self) -> int: ...
    def keys(self) -> list[Key]: ...
    def keys_in(self, prefixes: tuple[str, ...]) -> list[Key]: ...
    def known_keys(self) -> list[Key] | None: ...
    def scan(self, cursor: int, count: int, prefix: str) -> tuple[int, list[Key]]: ...
    def readiness(self) -> Any: ...


class Backing(Protocol):
    """The current role (`runtime.roles.Roles`). It changes only under the lock. A replica lacks `connection`."""

    @property
    def backend(self) -> Backend: ...
    @property
    def replica(self) -> Replica | None: ...
    @property
    def connection(self) -> ToUpstream | None: ...
    @property
    def cluster(self) -> AllKeys: ...
    def stats(self) -> dict[str, int]: ...


@dataclass(slots=True)
class PortCounts:
    """The lookups and writes of Redis clients and web clients. They outlast the ports, which are new at each start.

    They change under the lock of the node. `Node.stats` adds them to its own.
    """

    hits: int = 0
    misses: int = 0
    writes: int = 0
