"""F5: the times of entries that were forgotten early, so that no older write replaces one.

A full cache cannot wait for a member that is cut off. So it notes, for each share of the keys (a range of key hashes),
the time of the latest entry that it has forgotten. The keys of a share cannot be told apart, so some writes from beyond
a partition are refused without need. That is a miss.

Decision: an array. Refused: one time for all keys, which drops every key that the other side of a partition has
written. Writes from before the start of this process are not refused: it may have started without a network, and would
empty the cluster that it joins. Once it has all that its peers have, `since` moves back to the start of a running
partition.

A joiner inherits the times at the end of the session that bootstraps it. Before that, it would refuse entries of its
peer.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator, Sequence
from itertools import repeat
from operator import lt
from typing import Final

from crdtcache.core.clock import COUNTER_BITS
from crdtcache.core.entry import AS_OF, STAMP, Entry, Key, is_pinned
from crdtcache.core.table.table import Table

__all__ = ["Horizon", "Inheritance"]

_TICK_BITS: Final = COUNTER_BITS + 6  # the array counts in steps of 64 ms, which last for eight years
_LAST_TICK: Final = (1 << 32) - 1
_EARLIER: Final = 1 << 28  # ticks before the start of the process, for inherited times: half a year
_SHARE: Final = 16  # the array takes this part of `max_bytes`, from its first use on
_SCANNED: Final = 16_384  # shares in one step of `export`


class Horizon:
    """The times of one replica."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self.forgetting = False  # a key GC round is forgetting keys, so comparing digests is useless
        self.born = 0  # the start of the process, as a stamp
        self.since = 0  # writes up to this stamp are never refused
        self.latest = 0  # the greatest `as_of` that was noted
        self.refused = 0  # the number of refused writes
        self._ticks = array("I")  # by share; a share is a range of key hashes, so arrays of any two sizes can be merged
        self._zero = 0  # the time of tick 0

    @property
    def bytes(self) -> int:
        """The memory of the array."""
        return len(self._ticks) * self._ticks.itemsize

    def restart(self, wall_ms: int) -> None:
        """The process has started at `wall_ms`, or its clock was set back to that. Earlier times mean nothing."""
        self._table.budget.reserve(-self.bytes)
        self._ticks = array("I")
        self.born = self.since = wall_ms << COUNTER_BITS
        self._zero, self.latest = (self.born >> _TICK_BITS) - _EARLIER, 0

    def allocate(self) -> None:
        """Take the memory for the times, unless that is done. A node without a limit follows rounds, too."""
        if not self._ticks:
            most = self._table.budget.max_bytes or 2 * self._table.budget.bytes
            self._ticks = array("I", [0]) * max(1, most // _SHARE // self._ticks.itemsize)
            self._table.budget.reserve(self.bytes)

    def note(self, places: Sequence[int], entries: Sequence[Entry]) -> None:
        """These entries are forgotten. `places` has the `keyhash64` of each key."""
        self.allocate()
        shares, times = len(self._ticks), [entry[AS_OF] for entry in entries]
        self.latest = max(self.latest, *times, 0)
        self._raise([place * shares >> 64 for place in places], [as_of >> _TICK_BITS for as_of in times])

    def _raise(self, shares: Iterable[int], times: Iterable[int]) -> None:
        ticks, zero = self._ticks, self._zero
        for share, time in zip(shares, times, strict=True):
            tick = time - zero
            if tick > ticks[share]:
                ticks[share] = tick if tick < _LAST_TICK else _LAST_TICK  # noqa: FURB136 - `min` doubles the time

    def refuses(self, key: Key, entry: Entry) -> bool:
        """Whether a newer entry of `key` may have been forgotten here. A pin is never refused on a suspicion."""
        if entry[AS_OF] > self.latest or entry[STAMP] <= self.since or is_pinned(entry):
            return False
        noted = self._ticks[self._table.digest.keyhash64(key) * len(self._ticks) >> 64]
        return noted > 0 and min((entry[AS_OF] >> _TICK_BITS) - self._zero, _LAST_TICK) <= noted

    def export(self, watermark: int, most: int) -> Iterator[tuple[int, tuple[int, ...], tuple[int, ...]]]:
        """The times above `watermark`, `most` at a time: (size of the array, rising shares, their times).

        Below the watermark no unknown write can arrive. So a cluster without absent members has little to hand on.
        """
        ticks, zero = self._ticks, self._zero
        least = max(1, (watermark >> _TICK_BITS) - zero)
        for start in range(0, len(ticks) if self.latest > watermark else 0, _SCANNED):
            shares = [share for share, tick in enumerate(ticks[start : start + _SCANNED], start) if tick >= least]
            for first in range(0, len(shares), most):
                some = tuple(shares[first : first + most])
                yield len(ticks), some, tuple([ticks[share] + zero for share in some])

    def stage(self, staged: Inheritance, size: int, shares: Sequence[int], times: Sequence[int]) -> None:
        """Add a batch of a peer's `export` to `staged`. Shares that do not rise are ignored, which bounds the work."""
        self.allocate()
        own = staged.size = len(self._ticks)
        if size == own and 0 < len(shares) == len(times) and all(map(lt, (staged.next - 1, *shares), (*shares, size))):
            staged.next = shares[-1] + 1  # as below, ten times as fast
            staged.shares.extend(shares)
            staged.times.extend(times)
            return
        for theirs, time in zip(shares, times, strict=False):
            if not staged.next <= theirs < size:
                continue
            staged.next, first = theirs + 1, theirs * own // size
            if staged.shares and staged.shares[-1] >= first:
                staged.times[-1], first = max(staged.times[-1], time), staged.shares[-1] + 1
            covered = range(first, ((theirs + 1) * own - 1) // size + 1)
            staged.shares.extend(covered)
            staged.times.extend([time] * len(covered))

    def inherit(self, staged: Inheritance, limit: int) -> None:
        """Take over the times of a peer, now that all its entries are here. None may pass the stamp `limit`."""
        if staged.times and staged.size == len(self._ticks):
            most = limit >> _TICK_BITS
            self._raise(staged.shares, map(min, staged.times, repeat(most)))
            self.latest = max(self.latest, min((max(staged.times) + 1 << _TICK_BITS) - 1, limit))


class Inheritance:
    """The times that a peer has sent in a running session, by the shares of this replica."""

    def __init__(self) -> None:
        self.shares, self.times = array("Q"), array("Q")
        self.size = 0  # of the own array
        self.next = 0  # the least share of the peer that may still come
