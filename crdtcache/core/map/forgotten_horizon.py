"""F5: the times of entries that were forgotten early, so that no older write replaces one.

A full cache cannot wait for a member that is cut off. So it notes, for each share of the keys (a range of key hashes),
the time of the latest entry that it has forgotten. The keys of a share cannot be told apart, so some writes from beyond
a partition are refused without need. That is a miss.

Decision: an array of times. Refused: one time for all keys, which drops every key that the other side of a partition
has written.

Writes from before the start of this process are not refused. The process may have started without a network, and would
otherwise empty the cluster that it joins. Once it has all writes of its peers, that limit (`since`) moves back to the
start of any ongoing partition.

A joiner inherits the times after the last offer of the session that bootstraps it, and a restarted process after the
entries of its disk. Before that, it would refuse some of these entries.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence
from itertools import accumulate, chain
from operator import sub
from typing import Final, NamedTuple

from crdtcache.core.clock import COUNTER_BITS
from crdtcache.core.entry import AS_OF, ORIGIN, STAMP, Entry, Key, is_pinned
from crdtcache.core.table.table import Table

# The array stores times in ticks of 64 ms, so that 32 bits cover eight years.
_TICK_BITS: Final = COUNTER_BITS + 6
_LAST_TICK: Final = (1 << 32) - 1
# Tick 0 lies this many ticks (half a year) before the start of the process, to leave room for inherited times.
_EARLIER: Final = 1 << 28
_SHARE: Final = 16  # the array takes 1/_SHARE of `max_bytes` once it is first used
_SCANNED: Final = 16_384  # the number of hash ranges that one step of `export` reads


class Piece(NamedTuple):
    """A part of the horizon, encoded for a peer or a disk. It stores differences, so a time takes about 4 bytes."""

    size: int  # the number of equal ranges ("shares") into which the key hashes are divided
    base: int  # the least of the times, as Unix time in units of 64 ms
    # The index of the first hash range in this piece, and then the distance from each index to the next.
    gaps: Sequence[int]
    # The time of each of these hash ranges, minus `base`.
    offsets: Sequence[int]


class Horizon:
    """For each range of key hashes, the time of the newest entry that this replica has forgotten early."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self.forgetting = False  # a key GC round is forgetting keys, so comparing digests is useless
        self.born = 0  # the start of the process, as a stamp
        self.since = 0  # writes up to this stamp are not refused, unless they are `once_covered`
        # For each origin whose frontier was reset (D7), the stamp that it had reached. The horizon applies to these
        # writes even if they are older than `since`.
        self.once_covered: dict[int, int] = {}
        self.latest = 0  # the `as_of` of the newest forgotten entry; later writes are never refused
        self.refused = 0  # the number of refused writes
        # The hash ranges whose times were updated since the last checkpoint. It is None without a disk.
        self.unsaved: list[int] | None = None
        # The time for each range of key hashes (a "share"), in ticks of 64 ms. The ranges are contiguous, so the array
        # of a peer can be merged into this one even if its size differs.
        self._ticks = array("I")
        self._zero = 0  # the Unix time of tick 0, in units of 64 ms

    @property
    def bytes(self) -> int:
        """The bytes that the array of times takes. They count against `max_bytes`."""
        return len(self._ticks) * self._ticks.itemsize

    def restart(self, wall_ms: int) -> None:
        """Empty the horizon, because the process has started at `wall_ms` or its clock was set back to that time."""
        self._table.budget.reserve(-self.bytes)
        self._ticks, self.unsaved = array("I"), None if self.unsaved is None else []
        self.born = self.since = wall_ms << COUNTER_BITS
        self._zero, self.latest = (self.born >> _TICK_BITS) - _EARLIER, 0

    def allocate(self) -> None:
        """Allocate the array of times, if it does not exist yet.

        A node without `max_bytes` needs the array too, because it forgets keys in rounds that other members start.
        """
        if not self._ticks:
            most = self._table.budget.max_bytes or 2 * self._table.budget.bytes
            self._ticks = array("I", [0]) * max(1, most // _SHARE // self._ticks.itemsize)
            self._table.budget.reserve(self.bytes)

    def note(self, hashes: Sequence[int], entries: Sequence[Entry]) -> None:
        """Record the times of forgotten `entries`, so that older writes are refused. `hashes` are their key hashes."""
        self.allocate()
        shares, times = len(self._ticks), [entry[AS_OF] for entry in entries]
        self.latest = max(self.latest, *times, 0)
        self._raise([keyhash * shares >> 64 for keyhash in hashes], [as_of >> _TICK_BITS for as_of in times])

    def _raise(self, shares: list[int], times: list[int]) -> None:
        if self.unsaved is not None:
            self.unsaved += shares
        ticks, zero = self._ticks, self._zero
        for share, time in zip(shares, times, strict=True):
            tick = time - zero
            if tick > ticks[share]:
                ticks[share] = tick if tick < _LAST_TICK else _LAST_TICK  # noqa: FURB136 - `min` doubles the time

    def refuses(self, key: Key, entry: Entry) -> bool:
        """Whether `entry` must be refused, because a newer one may have been forgotten. Pinned entries never are."""
        if entry[AS_OF] > self.latest or is_pinned(entry):
            return False
        if self.once_covered.get(entry[ORIGIN], 0) < entry[STAMP] <= self.since:
            return False
        noted = self._ticks[self._table.digest.keyhash64(key) * len(self._ticks) >> 64]
        return noted > 0 and min((entry[AS_OF] >> _TICK_BITS) - self._zero, _LAST_TICK) <= noted

    def export(self, watermark: int, most: int) -> Iterator[Piece]:
        """Encode the horizon's times above `watermark` for a peer or a disk, in pieces of up to `most` times.

        Below the watermark no unknown write can arrive. So a cluster without absent members has little to hand on.
        Times only rise, so the iterator may be used later, and without the lock.
        """
        return _pieces(self._ticks, self._zero, range(len(self._ticks) * (self.latest > watermark)), watermark, most)

    def take_unsaved(self, watermark: int, most: int) -> Iterator[Piece]:
        """Like `export`, but only for the hash ranges that were updated since the last call, for a checkpoint."""
        shares, self.unsaved = self.unsaved or [], []
        return _pieces(self._ticks, self._zero, shares if self.latest > watermark else [], watermark, most)

    def merge(self, piece: Piece, limit: int, first: int = 0) -> int:
        """Raise our times to those in a piece from a peer or a disk, capped at the stamp `limit`.

        Call this after taking the entries of that peer or disk, because these times would refuse some of them.

        A piece that starts before the hash range `first` is ignored, so that a peer cannot make us process a range
        twice. Returns the `first` to pass with the next piece.
        """
        size, base, gaps, offsets = piece
        theirs = list(accumulate(gaps))
        if not theirs or len(theirs) != len(offsets) or theirs[0] < first or theirs[-1] >= size or 0 in gaps[1:]:
            return first
        self.allocate()
        shares, own, most = theirs, len(self._ticks), limit >> _TICK_BITS
        times = [time if (time := base + offset) < most else most for offset in offsets]
        self.latest = max(self.latest, min((max(times) + 1 << _TICK_BITS) - 1, limit))
        if size != own:
            spans = [range(share * own // size, ((share + 1) * own - 1) // size + 1) for share in theirs]
            shares = list(chain.from_iterable(spans))
            times = [time for time, span in zip(times, spans, strict=True) for _ in span]
        self._raise(shares, times)
        return theirs[-1] + 1


def _pieces(ticks: array[int], zero: int, among: Sequence[int], watermark: int, most: int) -> Iterator[Piece]:
    least = max(1, (watermark >> _TICK_BITS) - zero)
    for start in range(0, len(among), _SCANNED):
        shares = sorted({share for share in among[start : start + _SCANNED] if ticks[share] >= least})
        for first in range(0, len(shares), most):
            some = shares[first : first + most]
            base = min(times := [ticks[share] for share in some])
            yield Piece(len(ticks), base + zero, list(map(sub, some, [0, *some])), [time - base for time in times])
