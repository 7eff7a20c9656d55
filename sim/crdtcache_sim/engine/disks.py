"""The disk of a simulated machine. It survives the process, but not always with everything that was written.

    good    every checkpoint is there
    late    the checkpoints of up to a second before the end are lost
    torn    as late, but some entries of the lost checkpoints are there, and the context may be the latest one

Decision: only checkpoints are modelled, not bytes. The tests of `crdtcache.storage` damage real files, and show that a
torn one is always noticed. Here `whole` says it.
"""

from collections.abc import Callable

from crdtcache.core.clock import Reading
from crdtcache.core.entry import Entry, Key
from crdtcache.core.map.checkpoint import Accounted, Checkpoint
from crdtcache.core.map.eviction import Evicted
from crdtcache.core.map.forgotten_horizon import Piece
from crdtcache.core.replica import Replica
from crdtcache.testing.engine.rand import SeededNumbers
from crdtcache.testing.engine.timeline import MS

__all__ = ["DISKS", "READ_NS", "SAVE_NS", "SimDisk"]

DISKS = ("good", "late", "torn")
SAVE_NS = 300 * MS
READ_NS = 3 * MS  # until the disk gives back an evicted value
_LATE_MS = 1_000


class SimDisk:
    """The checkpoints of one machine."""

    def __init__(self, kind: str, index: int, numbers: SeededNumbers) -> None:
        self._kind = kind
        self._index = index
        self._numbers = numbers
        self._entries: dict[Key, Entry] = {}
        self._accounted: Accounted | None = None
        self._horizon: list[Piece] = []
        self._late: list[tuple[int, Checkpoint, list[Piece]]] = []  # those that may still be lost
        self._evicted = Evicted(1_000_000)
        self._values: dict[Key, Entry] = {}  # the evicted ones, also of earlier versions

    def save(self, replica: Replica, reading: Reading, now: int) -> None:
        """Write what has changed."""
        pieces = list(replica.persistence.horizon(reading))
        self._late.append((now, replica.persistence.checkpoint(), pieces))
        self._values.update(self._evicted.take())
        while self._late[0][0] < now - _LATE_MS * MS:
            self._write(*self._late.pop(0)[1:])

    def evicted(self, key: Key) -> Entry | None:
        """The last value of `key` that was evicted."""
        return self._evicted.get(key) or self._values.get(key)

    def _write(self, saved: Checkpoint, pieces: list[Piece]) -> None:
        self._horizon += pieces
        for key, entry in saved.entries.items():
            if entry is None:
                self._entries.pop(key, None)
            else:
                self._entries[key] = entry
        self._accounted = saved.accounted

    def load(self, replica: Replica, reading: Reading, now: int, ask: Callable[[Key, bool], object]) -> None:
        """Give a new process what is left, and begin to note its changes. `ask`: see `Persistence.keep_evicted`."""
        whole = self._survive(now)
        self._evicted.take()  # the process ended before these were written
        replica.persistence.keep_evicted(self._evicted.add, ask)
        replica.persistence.track()
        saved = self._accounted
        clear_version, stamp = (saved.clear_version, saved.stamp) if saved is not None else ((0, 0), 0)
        replica.persistence.restore(self._entries.items(), reading, clear_version, stamp)
        for piece in self._horizon:
            replica.persistence.restore_horizon(piece, stamp)
        if not replica.persistence.account(saved, whole=whole):
            self._entries, self._accounted = {}, None  # a new file
            replica.persistence.track()

    def _survive(self, now: int) -> bool:
        """Lose what the machine had not yet written when it ended. Returns whether the rest belongs together."""
        late, self._late = self._late, []
        lost = self._numbers.number(8, self._index, now) % (len(late) + 1) if self._kind != "good" else 0
        for _, saved, pieces in late[: len(late) - lost]:
            self._write(saved, pieces)
        if self._kind != "torn" or not lost:
            return True
        for number, (_, saved, _) in enumerate(late[len(late) - lost :]):
            kept = {
                key: entry
                for place, (key, entry) in enumerate(saved.entries.items())
                if self._numbers.number(9, self._index, now, number << 20 | place) % 2
            }
            self._write(Checkpoint(kept, saved.accounted), [])
        return False
