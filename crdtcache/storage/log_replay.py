"""Loads a folder into a replica, in two passes over the change log.

The first pass runs backwards. It finds the last change of each key, and the values that were in memory most recently.
The second restores those changes. So outdated changes never reach the map, and no copy of all entries is made.

A value's way between memory and disk is not logged. The values that return to memory are those that the log names last,
as written or as used, as far as they fit.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, suppress
from itertools import compress
from math import inf
from operator import not_
from typing import Final

from crdtcache.core.entry import GHOST, LIVE, STATE, VALUE, Entry, Key
from crdtcache.core.map.checkpoint import Accounted
from crdtcache.core.map.forgotten_horizon import Piece
from crdtcache.core.replica import Replica
from crdtcache.core.table.budget import weight, weights
from crdtcache.process.clocks import TimeSource
from crdtcache.storage.change_log_file import Database, Unreadable, staging_for
from crdtcache.storage.disk_format import Row, decode_accounted, decode_row, portions
from crdtcache.storage.segment_file import content_size, id_of
from crdtcache.storage.value_log import ValueLog

# A log with so many changes for each key is rewritten at once. Its processes have ended before their compactions.
_OVERGROWN: Final = 6
_FEW_CHANGES: Final = 100_000


class _Survey:
    """The first pass. `take` gets the rows, the latest first."""

    def __init__(self, replica: Replica, values: ValueLog) -> None:
        self._budget = replica.table.budget
        self._max_value_bytes = replica.profile.limits.value_bytes
        self._values = values
        self._seen: set[Key] = set()
        # The keys that were in memory, the latest first, each with the size of its value if the value log has that.
        self._recent: dict[Key, int | None] = {}
        self._left_count = self._budget.maxsize or inf  # the room for values from the value log
        self._left_bytes = self._budget.max_bytes or inf
        self._found_count = 0
        self._found_bytes = 0
        self.used: dict[Key, None] = {}  # the latest first
        self.used_entries = staging_for(replica.table)
        self.masks: list[tuple[int, bytes]] = []  # the number of each row, and which other entries of it are current
        self.horizon: list[Piece] = []
        self.changes = 0
        self.keys = 0

    def take(self, number: int, data: bytes) -> bool:
        try:
            row = decode_row(data, self._max_value_bytes)
        except ValueError:
            return False
        self.horizon += row.horizon
        self.changes += len(row.keys) + len(row.forgotten)
        self._seen.update(row.forgotten)
        if self._has_room():
            for key in reversed(row.used):
                self.used.setdefault(key)
                self._recent.setdefault(key)
        seen = self._seen
        mask = bytearray(map(not_, map(seen.__contains__, row.keys)))
        if not any(mask):
            return True
        count = len(seen)
        seen.update(row.keys)
        if len(seen) - count < mask.count(True):  # a key is twice in this row
            last = {key: place for place, key in enumerate(row.keys)}
            mask = bytearray([mask[place] and last[key] == place for place, key in enumerate(row.keys)])
        self._count(row, mask)
        self._find_recent(row, mask)
        self.masks.append((number, bytes(mask)))
        return True

    def _has_room(self) -> bool:
        return self._found_count < (self._budget.maxsize or inf) and self._found_bytes < (self._budget.max_bytes or inf)

    def _count(self, row: Row, mask: bytearray) -> None:
        """Subtract the memory that the current entries of `row` take as they are."""
        keys = list(compress(row.keys, mask))
        inline = [entry[VALUE] for entry in compress(row.entries, mask) if entry[STATE] == LIVE]
        self.keys += len(keys)
        self._left_count -= len(inline)
        self._left_bytes -= self._budget.index_bytes * len(keys) + weights(keys)
        self._left_bytes -= weights(inline) + weight(None) * (len(keys) - len(inline))

    def _find_recent(self, row: Row, mask: bytearray) -> None:
        """Note the sizes of the recent values of `row`, and move the used entries from `mask` to `used_entries`."""
        recent = self._recent
        if row.in_memory and self._has_room():
            for place in reversed(list(compress(range(len(mask)), row.in_memory))):
                if mask[place]:
                    recent.setdefault(row.keys[place])
        used = []
        for place in compress(range(len(mask)), map(recent.__contains__, row.keys)):
            if not mask[place]:
                continue
            key = row.keys[place]
            entry = row.entries[place]
            if entry[STATE] == GHOST and (position := self._values.index.find(id_of(key, entry))) is not None:
                recent[key] = size = content_size(key, position.size)
                self._found_count += 1
                self._found_bytes += size
            if key in self.used:
                used.append((key, entry))
                mask[place] = False
        self.used_entries.update(used)

    def finish(self) -> set[Key]:
        """The keys whose values are to be read into memory."""
        self._seen = set()
        left_bytes = max(self._left_bytes, (self._budget.max_bytes or 0) // 5)  # values always have their share (E3)
        chosen: set[Key] = set()
        for key, size in self._recent.items():
            if size is not None and len(chosen) < self._left_count and size <= min(left_bytes, self._max_value_bytes):
                chosen.add(key)
                left_bytes -= size
        self._recent = {}
        return chosen


class Replay:
    """Restores `replica` from `database` and `values`. `after_batch` is called without `lock`, that of the node."""

    def __init__(
        self,
        database: Database,
        values: ValueLog,
        replica: Replica,
        lock: AbstractContextManager[object],
        clock: TimeSource,
        after_batch: Callable[[], object] = lambda: None,
    ) -> None:
        self._database = database
        self._values = values
        self._replica = replica
        self._lock = lock
        self._clock = clock
        self._after_batch = after_batch
        self._whole = True
        self._clear_mark = (0, 0)
        self._stamp = 0

    def run(self) -> bool:
        """Load the entries. Returns whether new changes may be appended to the file.

        That requires the replica to have adopted the file's context; otherwise the file must be rewritten. Raises
        `Unreadable` if a part of the file is damaged, after the other parts were loaded.
        """
        persistence = self._replica.persistence
        survey = _Survey(self._replica, self._values)
        context, self._whole = self._database.load(survey.take, latest_first=True)
        saved = decode_accounted(context) if context else None
        continues = self._begin(saved, has_entries=survey.changes > 0)
        chosen = survey.finish()
        self._restore_used(survey, chosen)
        for pairs in self._other_entries(survey):
            self._restore(list(self._with_values(pairs, chosen)) if chosen else pairs, used=False)
        for piece in reversed(survey.horizon):
            with self._lock:
                persistence.restore_horizon(piece, self._stamp)
        # Restoring a clear may also hide keys that were written after it. Finish it, so that they are shown again.
        while self._replica.report.is_clearing:
            with self._lock:
                persistence.clear_step(self._clock.reading())
        with self._lock:
            adopted = persistence.account(saved, whole=self._whole)
        if not self._whole:
            raise Unreadable("a part of it is damaged")
        return adopted and continues and survey.changes <= _OVERGROWN * survey.keys + _FEW_CHANGES

    def _begin(self, saved: Accounted | None, *, has_entries: bool) -> bool:
        persistence = self._replica.persistence
        if saved is not None:
            self._clear_mark = saved.clear_mark
            self._stamp = saved.stamp
        with self._lock:
            continues = persistence.track()
            if has_entries and not (self._whole and saved is not None and saved.isolated):
                persistence.inherit_members()
        if any(self._clear_mark):  # the clear may have left no entry, and then no batch would restore its mark
            self._restore([], used=False)
        return continues

    def _restore_used(self, survey: _Survey, chosen: set[Key]) -> None:
        pairs = ((key, entry) for key in survey.used if (entry := survey.used_entries.pop(key, None)) is not None)
        for some in portions(self._with_values(pairs, chosen), self._replica.tuning.step_entries):
            self._restore(some, used=True)
        survey.used = {}
        survey.used_entries = {}

    def _other_entries(self, survey: _Survey) -> Iterator[list[tuple[Key, Entry]]]:
        """The current entries of each row, the oldest first."""
        for number, mask in reversed(survey.masks):
            if not any(mask):
                continue
            data = self._database.row(number)
            if data is None:
                self._whole = False
                continue
            row = decode_row(data, self._replica.profile.limits.value_bytes)
            yield list(compress(zip(row.keys, row.entries, strict=True), mask))

    def _with_values(self, pairs: Iterable[tuple[Key, Entry]], chosen: set[Key]) -> Iterator[tuple[Key, Entry]]:
        for pair in pairs:
            if pair[0] in chosen:
                chosen.remove(pair[0])
                with suppress(OSError):  # the value stays evicted, and its lookup reports the failure
                    pair = pair[0], self._values.read(*pair) or pair[1]
            yield pair

    def _restore(self, pairs: list[tuple[Key, Entry]], *, used: bool) -> None:
        with self._lock:
            self._replica.persistence.restore(pairs, self._clock.reading(), self._clear_mark, self._stamp, used=used)
        self._after_batch()
