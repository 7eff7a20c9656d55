"""F5: the times of entries that were forgotten early, so that no older write takes the place of one.

A full cache cannot wait for a member that is cut off. So it notes, for each share of the keys, the time of the latest
entry that it has forgotten. The keys of a share cannot be told apart, so some writes from beyond a split are refused
without need. That is a miss.

Decision: an array. Refused: one time for all keys, which drops every key that the other side of a split has written.
Writes from before the start of this process are never refused: it may have started without a network, and would empty
the cluster that it joins.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from typing import Final

from crdtcache.core.clock import COUNTER_BITS
from crdtcache.core.entry import AS_OF, STAMP, Entry, Key, is_pinned
from crdtcache.core.table.table import Table

__all__ = ["Horizon"]

_TICK_BITS: Final = COUNTER_BITS + 6  # the array counts 64 ms since the start, which lasts for eight years
_LAST_TICK: Final = (1 << 32) - 1
_SHARE: Final = 16  # the array takes this part of `max_bytes`, from its first use on


class Horizon:
    """The times of one replica. `latest` is the greatest `as_of` among them. `refused` counts the refused writes."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self.forgetting = False  # a round is forgetting keys, so the digest is worth no comparison
        self._ticks = array("I")
        self.born = self.latest = self.refused = 0

    @property
    def bytes(self) -> int:
        """The memory of the array."""
        return len(self._ticks) * self._ticks.itemsize

    def restart(self, wall_ms: int) -> None:
        """The process has started at `wall_ms`, or its clock was set back to that. Earlier times mean nothing."""
        self._table.budget.reserve(-self.bytes)
        self._ticks = array("I")
        self.born, self.latest = wall_ms << COUNTER_BITS, 0

    def allocate(self) -> None:
        """Take the memory for the times, unless that is done. A node without a limit follows rounds, too."""
        if not self._ticks:
            most = self._table.budget.max_bytes or 2 * self._table.budget.bytes
            self._ticks = array("I", [0]) * max(1, most // _SHARE // self._ticks.itemsize)
            self._table.budget.reserve(self.bytes)

    def note(self, places: Sequence[int], entries: Sequence[Entry]) -> None:
        """These entries are forgotten. `places` has the `keyhash64` of each key."""
        self.allocate()
        ticks, shares, born = self._ticks, len(self._ticks), self.born
        times = [entry[AS_OF] for entry in entries]
        self.latest = max(self.latest, *times, 0)
        for place, as_of in zip(places, times, strict=True):
            tick = (as_of - born >> _TICK_BITS) + 1 if as_of > born else 1
            share = place % shares
            if tick > ticks[share]:
                ticks[share] = tick if tick < _LAST_TICK else _LAST_TICK  # noqa: FURB136 - `min` doubles the time

    def refuses(self, key: Key, entry: Entry) -> bool:
        """Whether a newer entry of `key` may have been forgotten here. A pin is never refused on a suspicion."""
        if entry[AS_OF] > self.latest or entry[STAMP] <= self.born or is_pinned(entry):
            return False
        tick = min((max(entry[AS_OF] - self.born, 0) >> _TICK_BITS) + 1, _LAST_TICK)
        return tick <= self._ticks[self._table.digest.keyhash64(key) % len(self._ticks)]
