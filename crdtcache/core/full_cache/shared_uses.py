"""V6: some uses count on every replica, so that no single crash loses a value that cannot be loaded again.

A touch is such a use. A *shared use* is one without a new expiry: a record in the log that names a stored version, as
that of a touch does. Its slice carries the entry as it is, which merges like any offer. A disk saves the key, so that
the value returns to memory after a crash. Key GC would otherwise take it for unused.

Decision: a shared use changes no entry. Refused: a touch that repeats the expiry. It would beat a concurrent extension
or `expire` with an earlier stamp. Earlier releases pass the record on, and merely do not count it as a use.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice
from typing import Final

from crdtcache.core.clock import Reading, stamp_ms
from crdtcache.core.entry import GHOST, LIVE, STAMP, STATE, TOUCH, Entry, Key, is_pinned, order_of
from crdtcache.core.link_state import Link
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.core.map.tag_lifetime import is_shared
from crdtcache.core.members.member_list import Members
from crdtcache.core.value_transfer.fetches import Fetches
from crdtcache.core.wire.messages import ItemColumns

SHARE_MS: Final = 60_000
"""The reads of a key are shared once in this time, and again after a join, or when a quarter of the cache is new."""

_MOST_AWAITED: Final = 4_096


class SharedUses:
    """Tells the other replicas of uses here, and counts theirs."""

    def __init__(self, lwwmap: LWWMap, members: Members, fetches: Fetches) -> None:
        self._map = lwwmap
        self._members = members
        self._fetches = fetches
        self._shared_ms: OrderedDict[Key, int] = OrderedDict()  # the recent shared uses of all replicas
        self._unsaved = 0  # how many of those have come since `take_unsaved`
        self._evicted = 0  # the count of evictions at `_turned_ms`
        self._turned_ms = 0  # other replicas may soon evict what was shared before this time
        self._postponed: OrderedDict[Key, None] = OrderedDict()

    def share(self, key: Key, unless_within_ms: int, reading: Reading) -> None:
        """Count `key` as used on all replicas, unless any has done so within that time, and few evictions ago."""
        entry = self._map.visible(key, reading)
        if entry is None or is_pinned(entry) or key in self._map.table.sums:
            return
        if entry[STATE] != LIVE:  # a follower has read its own copy, and is about to send it back (N10)
            _add_bounded(self._postponed, key)
            return
        if self._is_due(key, entry, unless_within_ms, reading.wall_ms):
            self._map.log_use(key, entry, reading)
            self._map.protected.add(key, reading.mono_ns)
            self._remember(key, reading.wall_ms)

    def is_needless(self, key: Key, unless_within_ms: int, now_ms: int) -> bool:
        """A cheap check that `share` would do nothing."""
        entry = self._map.table.entries.get(key)
        return entry is None or (entry[STATE] == LIVE and not self._is_due(key, entry, unless_within_ms, now_ms))

    def _is_due(self, key: Key, entry: Entry, unless_within_ms: int, now_ms: int) -> bool:
        touched_ms = stamp_ms(entry[TOUCH]) if entry[TOUCH] > entry[STAMP] else 0
        last_ms = max(touched_ms, self._shared_ms.get(key, 0))
        if 4 * (self._map.journal.evicted - self._evicted) > self._map.table.budget.live:
            self._evicted = self._map.journal.evicted
            self._turned_ms = now_ms
        is_due = abs(now_ms - last_ms) >= unless_within_ms or last_ms < self._turned_ms
        return is_due and (self._has_disk() or bool(self._members.up()))

    def met(self, link: Link, reading: Reading) -> None:
        """Note a new link. Its peer may be a new process that has become ready without this replica."""
        if link.is_ready and link.hello.generation > self._turned_ms:
            self.note_newcomer(reading)

    def note_newcomer(self, reading: Reading) -> None:
        """Share the next read of each key, because a member that has just become ready knows of no earlier use."""
        self._turned_ms = reading.wall_ms

    def take_unsaved(self) -> list[Key]:
        """The keys of the shared uses since the last call, for a disk. The latest comes last."""
        keys = list(islice(reversed(self._shared_ms), self._unsaved))
        self._unsaved = 0
        return keys[::-1]

    def note_refill(self, key: Key, reading: Reading) -> None:
        """Share the use that has waited for the value of `key`, if there is one."""
        if key in self._postponed:
            del self._postponed[key]
            self.share(key, 0, reading)

    def take(self, link: Link, items: ItemColumns, since: int, reading: Reading) -> None:
        """Count the touches and shared uses of an applied slice that are later than the stamp `since`."""
        if link.hello.partial:  # it touches its entries under each new origin, only to send them again
            return
        table = self._map.table
        since = max(since, self._map.horizon.born)  # a bootstrap has an order of its own (V3)
        for index, (_, latest, base) in items.odd.items():
            if base is None or latest <= base[1] or latest <= since:
                continue
            key = items.keys[index]
            entry = table.entries.get(key)
            if entry is None or order_of(entry) != base or is_shared(key, entry):  # an evicted tag still works
                continue
            self._map.protected.add(key, reading.mono_ns)
            is_touch = latest <= entry[TOUCH]
            if not is_touch:
                self._fetches.forget_denial(key)  # a follower may have given the value back (N10)
                self._remember(key, reading.wall_ms)
            if entry[STATE] == LIVE:
                table.promote(key)
            # Within a region, a touch comes without its value only if that is large, or evicted at the sender, too.
            elif entry[STATE] == GHOST and (not is_touch or link.hello.region != self._fetches.region):
                self._await_value(key, entry, reading)

    def _await_value(self, key: Key, ghost: Entry, reading: Reading) -> None:
        """Count the use when the value is here, and fetch that unless its write is still on its way."""
        lwwmap = self._map
        _add_bounded(lwwmap.used_ghosts, key)
        if key not in lwwmap.large.early and not lwwmap.large.is_awaited(key) and lwwmap.context.covers(*ghost[:2]):
            self._fetches.fetch_value(key, reading.mono_ns)

    def _remember(self, key: Key, now_ms: int) -> None:
        shared = self._shared_ms
        shared[key] = now_ms
        shared.move_to_end(key)
        if self._has_disk():
            self._unsaved += 1
        for _ in range(2):  # more than one, so that the record can shrink
            if self._may_drop_oldest(now_ms):
                shared.popitem(last=False)

    def _may_drop_oldest(self, now_ms: int) -> bool:
        shared = self._shared_ms
        if len(shared) > self._map.table.budget.live:
            return True
        return len(shared) > self._unsaved and next(iter(shared.values())) < now_ms - SHARE_MS

    def _has_disk(self) -> bool:
        return self._map.journal.unsaved is not None


def _add_bounded(keys: OrderedDict[Key, None], key: Key) -> None:
    keys[key] = None
    if len(keys) > _MOST_AWAITED:
        keys.popitem(last=False)
