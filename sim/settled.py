"""Whether a run is settled: all nodes have one map and one mesh, and none misses a write that another knows."""

from __future__ import annotations

from collections.abc import Sequence

from crdtcache.core.replica import Replica
from sim.adapter import Node
from sim.checks.ending import equal_maps

__all__ = ["disagree_on_time", "unsettled"]


def unsettled(nodes: Sequence[Node]) -> str:
    """Why these running nodes are not settled; "" if they are."""
    origins = {node.replica.origin: node.index for node in nodes if node.replica is not None}
    for node in nodes:
        replica = node.replica
        assert replica is not None
        if replica.map.clearing:
            return f"n{node.index} is still clearing"
        doubted_ms = replica.map.doubted_until_ms(node.reading())
        if any(0 < replica.map.expiry_of(key) <= doubted_ms for key in replica.map.overdue):
            return f"n{node.index} has expired entries of an old disk, which wait for touches"  # seed 3300880
        up = {m.row.origin for m in replica.members.known.values() if m.link is not None}
        apart = [origins[o] for o in origins if o not in up | {replica.origin} and replica.members.worth(o)]
        if apart:
            return f"n{node.index} has no link to n{apart[0]}"
        late = [n for n in nodes if n.replica is not None and not _accounts(replica, n.replica)]
        if late:
            return f"n{node.index} has not accounted for all that n{late[0].index} knows of"
        if not replica.caught_up():
            return f"n{node.index} knows that it is missing something, or a session still runs"
    return "" if equal_maps(nodes) else "maps differ"


def disagree_on_time(nodes: Sequence[Node], limit_ms: int) -> bool:
    """Whether two nodes can never agree, because one trusts its own clock and the other one had believed a wrong clock.

    Only the simulator has processes that trust their own clock (seed 990000795).
    """
    times = [node.reading().wall_ms for node in nodes]
    return any(node.machine.stubborn for node in nodes) and max(times) - min(times) > limit_ms


def _accounts(replica: Replica, other: Replica) -> bool:
    """Whether a replica has accounted for all writes of another one, and for all that the other one knows of.

    A partial one cannot tell what it knows of others.
    """
    reach, lasts = replica.map.context.reach, other.map.context.last.items()
    return all(reach(origin) >= last for origin, last in lasts if origin == other.origin or not other.partial)
