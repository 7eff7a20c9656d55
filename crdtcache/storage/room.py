"""Divides a small disk between the entries and the evicted values: the entries come first.

The thread that saves the entries announces each row before it writes it. If the disk is short of room, that thread
waits until the thread of the evicted values has dropped enough of them.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from crdtcache.storage.database import ENTRIES

__all__ = ["Room"]

_SPARE_BYTES = 256_000  # for the context, and the first pages of a journal


class Room:
    """The bytes that the entries in `folder` need of their disk.

    Writing the log anew takes its size once more, because the journal gets the new rows, and zeroes for the old ones.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._file, self._journal = folder / ENTRIES, folder / f"{ENTRIES}-wal"
        self._log_bytes = self._journal_bytes = 0

    def begin(self, log_bytes: int) -> None:
        """Before and after a transaction: the log has so many bytes."""
        self._log_bytes, self._journal_bytes = log_bytes, _size(self._journal)

    def expect(self, size: int) -> None:
        """The transaction that is under way adds so many bytes."""
        self._log_bytes += size

    def left(self) -> int:
        """The free bytes that the entries do not need; negative if they lack some."""
        file_grows = max(0, self._log_bytes - _size(self._file))
        journal_grows = max(0, self._journal_bytes + self._log_bytes - _size(self._journal))
        try:
            free = shutil.disk_usage(self._folder).free
        except OSError:  # such as a removed folder, which the save itself notices
            return 0
        return free - (file_grows + journal_grows) * 11 // 10 - _SPARE_BYTES  # pages are not filled to their end


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
