"""The lookups and writes of Redis clients and web clients. They outlast the ports, which are new at each start."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["PortCounts"]


@dataclass(slots=True)
class PortCounts:
    """Changed under the lock of the node. `Node.stats` adds them to its own."""

    hits: int = 0
    misses: int = 0
    writes: int = 0
