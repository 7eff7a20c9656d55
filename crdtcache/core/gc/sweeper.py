"""Decides when to sweep: to expire entries (`map.expiry`) and to collect tombstones (`gc.tombstones`)."""

from __future__ import annotations

from crdtcache.core.clock import MS, NEVER, Reading
from crdtcache.core.gc import tombstones
from crdtcache.core.map import expiry
from crdtcache.core.members.correction import line_of
from crdtcache.core.replica_state import ReplicaState

__all__ = ["Sweeper"]


class Sweeper:
    """The sweeps of one replica."""

    def __init__(self, state: ReplicaState, reading: Reading) -> None:
        self._state, self._map = state, state.map
        self.swept_ns = 0  # when expiry and collection last ran
        self.lead_ms = line_of(*reading)  # wall clock minus monotonic clock, at the last `advance`
        self._ripe_ns = 0  # no entry that is dead, or dies from now on, may be forgotten before

    def due_ns(self) -> int:
        """The earliest time at which an entry may expire, die, be collected or be evicted."""
        lwwmap, sweep_ns = self._map, self._map.tuning.sweep_ms * MS
        if lwwmap.lapses.overdue or lwwmap.tombstones.aged or lwwmap.table.budget.over() or self.refills():
            return self.swept_ns + sweep_ns
        due = self._ripe_ns if lwwmap.tombstones.deleted or lwwmap.tombstones.lapsed else NEVER
        next_ms = lwwmap.table.expiring.next_ms()
        if next_ms is not None:
            # The wall clock may be set at any time, so this checks again after ten sweeps.
            due = min(due, (next_ms - self.lead_ms) * MS, self.swept_ns + 10 * sweep_ns)
        return max(due, self.swept_ns + sweep_ns)

    def refills(self) -> bool:
        """Whether there is anybody to ask for values that are not here. A running bootstrap delivers most of them."""
        reachable = self._state.links or self._state.recalls.ask is not None
        return bool(reachable and self._state.refetch) and not self._state.filling

    def sweep(self, reading: Reading) -> None:
        """Expire and collect up to `step_entries` each."""
        lwwmap, tuning, now = self._map, self._map.tuning, reading.mono_ns
        may_expire = lwwmap.lapses.overdue or lwwmap.table.expiring.next_ms() is not None
        more = (
            may_expire and expiry.expire(lwwmap, reading, self._state.absences.cutoff(reading), tuning.step_entries)[1]
        )
        # A namespace's clear is needed until all its keys were checked.
        collected = tombstones.collect(self._state, reading) if lwwmap.tombstones and not lwwmap.clears.pending else 0
        # If a step was full, there is more to do. Continue at once, but let other threads have the lock before.
        full = more or collected >= tuning.step_entries
        self.swept_ns = now - tuning.sweep_ms * MS if full else now
        self._ripe_ns = lwwmap.tombstones.ripe_ns(now)
