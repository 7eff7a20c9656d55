"""The conditions of a node whose memory does not suffice. A cache that is merely full has none."""

from __future__ import annotations

from crdtcache.core.entry import COUNT, GHOST
from crdtcache.core.map.shedding import has_many_counters
from crdtcache.core.replica import Replica
from crdtcache.core.table.budget import Budget
from crdtcache.core.table.reference import PythonTable

__all__ = ["pressure_of"]


def pressure_of(replica: Replica, wall_ms: int) -> list[str]:
    """A line for each recent loss of `replica` for lack of room, and for an excess. The caller holds the lock."""
    budget, since_ms = replica.table.budget, wall_ms - replica.tuning.min_dead_age_ms
    lately = [cause for cause, at_ms in replica.map.journal.pressed.items() if at_ms > since_ms]
    found = []
    if "pins" in lately or budget.evicts_pins() or (budget.pins > 1 and not budget.admits_pin(0)):
        found.append(
            f"pinned entries fill their half of the memory ({budget.pins} entries, {budget.pin_bytes} bytes): further "
            "locks and confirmed adds can be evicted, and pin=True raises"
        )
    if budget.max_bytes is None:
        return found
    limit = f"max_bytes={budget.max_bytes}"
    far_above = 4 * budget.bytes > 5 * budget.max_bytes  # a key GC round takes a moment, and writes go on meanwhile
    if far_above and not budget.evicts() and not has_many_counters(budget):
        found.append(
            f"{limit} is exceeded: {budget.sizes[GHOST]} bytes are keys of evicted values, which other members have in "
            "memory or have not released yet"
        )
    elif isinstance(replica.table, PythonTable) and _is_squeezed(budget):
        found.append(f"{limit} leaves values only a quarter, because the Python table needs more room for each key")
    if "tombstones" in lately:
        found.append(f"{limit} has no room for all tombstones: the oldest are dropped early")
    if "counters" in lately:
        found.append(f"{limit} has no room for all counters: those written longest ago are deleted")
    elif 2 * budget.sizes[COUNT] > budget.max_bytes and replica.map.journal.evicted and not budget.has_room(0):
        found.append(f"counters take more than half of {limit}, and values are evicted for them")
    if "late writes" in lately:
        found.append("some late writes were dropped, because this node may have forgotten newer ones to make room")
    return found


def _is_squeezed(budget: Budget) -> bool:
    """Whether the memory is full, and keys of evicted values take two thirds of it. Rounds aim at a half."""
    most = budget.max_bytes or 0
    return not budget.has_room(0) and 3 * budget.sizes[GHOST] > 2 * most
