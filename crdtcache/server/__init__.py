"""Ports for programs that are not Python: each speaks a protocol that they know already.

`redis` and `http` are the two ports. `shared_port` lets the workers of one service share the socket of a port.
"""

from dataclasses import dataclass


@dataclass(slots=True)
class PortCounts:
    """Counts the lookups and writes of Redis and web clients. It is kept across restarts, which recreate the ports.

    They change under the lock of the node. `Node.stats` adds them to its own.
    """

    hits: int = 0
    misses: int = 0
    writes: int = 0
