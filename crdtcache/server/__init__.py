"""Ports for programs that are not Python: each speaks a protocol that they know already."""

from dataclasses import dataclass


@dataclass(slots=True)
class PortCounts:
    """The lookups and writes of Redis clients and web clients. They outlast the ports, which are new at each start.

    They change under the lock of the node. `Node.stats` adds them to its own.
    """

    hits: int = 0
    misses: int = 0
    writes: int = 0
