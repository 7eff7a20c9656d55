"""Plain own writes that go straight into the table, and are accounted for later, many at once.

The native front (`crdtcache.cache.shortcuts`) knows no rule. It gets `Terms`: numbers that say which writes and
evictions need nothing but a change of the table. They hold until the replica is next called. Before that call, `settle`
does all else that `Operations.write` would have done for each write. So no other code ever sees the difference.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Mapping
from typing import Final, NamedTuple

from crdtcache.core.clock import COUNTER_BITS, STEP, Reading
from crdtcache.core.entry import AS_OF, DEAD, GHOST, ORIGIN, STAMP, STATE, Entry, Key
from crdtcache.core.exchange.parts import Exchange
from crdtcache.core.exchange.state import ReplicaState, recovering
from crdtcache.tuning import LONGEST_KEY

__all__ = ["Batch", "Batches", "Terms"]

_ANY: Final = (1 << 64) - 1  # no stamp is greater
_MOST_EVICTIONS: Final = 1_024
_LARGEST_GHOST: Final = 64 * LONGEST_KEY  # accounted bytes; the key may be a tuple of very short parts
_UNREAD: Final = Reading(0, 0)


class Terms(NamedTuple):
    """What may be done to the table without this replica.

    A write has `origin`, and its stamp is what `Clock.issue` gives after `last`, with this `step` and `shift`. Keys in
    `special` are neither written nor evicted.

    Up to `evictions` values may be evicted, in the table's order. Each has its first lease, weighs at most
    `largest_victim`, and if it is an own one, has a stamp from `oldest_victim` to `newest_victim`. `forgets`: no ghost
    stays, and only own values may go. `frees_bytes`: also if `max_bytes` is exceeded. `keeps_values`: the batch has the
    evicted values.
    """

    origin: int
    last: int
    step: int
    shift: int
    special: Mapping[Key, object]
    evictions: int
    oldest_victim: int
    newest_victim: int
    largest_victim: int
    forgets: bool
    frees_bytes: bool
    keeps_values: bool


class Batch(NamedTuple):
    """What was done, in order. `replaced` has no own live entries, and no values."""

    stamps: list[int]
    keys: list[Key]
    replaced_keys: list[Key]
    replaced: list[Entry]
    evicted_keys: list[Key]
    evicted: list[Entry]


class Batches:
    """Gives terms for one replica, and settles what was done on them."""

    def __init__(self, state: ReplicaState, parts: Exchange) -> None:
        self._state, self._held, self._memory = state, state.map, parts.memory
        self._forgets = False  # as in the last terms
        self._is_interrupted = False

    @recovering
    def terms(self, *, evicts: bool) -> Terms | None:
        """The terms from now on. None while there are followers, which must hear of each change at once."""
        held, journal, budget = self._held, self._held.journal, self._held.table.budget
        if journal.on_change is not None:
            return None
        alone = self._forgets = self._memory.is_alone()
        spills, registers = journal.spill is not None, held.counters.registers
        evictions = _MOST_EVICTIONS if evicts and not (alone and spills) else 0
        if budget.max_bytes is not None:  # once ghosts take half of it, each write helps a round
            room = budget.max_bytes // 2 - budget.sizes[GHOST]
            evictions = min(evictions, max(0, room if alone else room // _LARGEST_GHOST))
        only_values = not (budget.sizes[GHOST] or held.lapses.overdue or registers or held.tombstones)
        return Terms(
            origin=held.origin,
            last=held.clock.last,
            step=STEP,
            shift=COUNTER_BITS,
            special=registers,
            evictions=evictions,
            oldest_victim=held.shared + 1 if alone else 0,  # `eviction.only_here`
            newest_victim=held.sent if self._state.links else _ANY,  # E2
            largest_victim=_ANY >> 1 if alone else held.tuning.inline_bytes,
            forgets=alone,
            frees_bytes=alone and only_values,
            keeps_values=spills,
        )

    @recovering
    def keep(self, reading: Reading) -> None:
        """Make the room that the terms did not cover."""
        self._memory.keep(reading)

    def settle(self, batch: Batch) -> None:
        """Account for `batch`. If a signal handler interrupts this, call it again with the same batch."""
        held, journal = self._held, self._held.journal
        again, self._is_interrupted = self._is_interrupted, True
        frontier = held.context.frontier
        logged = bisect_right(batch.stamps, held.log.mend(held.origin, frontier) if again else frontier[held.origin])
        if logged < len(batch.stamps):
            held.log.extend_plain(held.origin, batch.stamps[logged:], batch.keys[logged:])
        held.clock.last = frontier[held.origin] = held.context.last[held.origin] = batch.stamps[-1]
        for key, old in zip(batch.replaced_keys, batch.replaced, strict=True):
            if old[ORIGIN] != held.origin:
                held.context.leave_dot(old[STAMP], old[ORIGIN])  # O5
            if old[STATE] == DEAD:
                held.tombstones.follow(key, None, _UNREAD)
        if batch.evicted:
            self._settle_evictions(batch)
        if journal.unsaved is not None:
            changed = batch.keys + batch.evicted_keys
            journal.unsaved.update(zip(changed, map(held.table.entries.get, changed), strict=True))
        journal.replaced += len(batch.keys) + len(batch.evicted)
        journal.evicted += len(batch.evicted)
        self._is_interrupted = False

    def _settle_evictions(self, batch: Batch) -> None:
        """The rest of `eviction.make_room`."""
        held, evicted = self._held, zip(batch.evicted_keys, batch.evicted, strict=True)
        if self._forgets:
            held.log.cut(held.origin, max([entry[STAMP] for entry in batch.evicted]))
            for key, entry in evicted:
                held.loads.forgot(key, entry[AS_OF])
        elif held.journal.spill is not None:
            for key, entry in evicted:
                held.journal.spill(key, entry)
