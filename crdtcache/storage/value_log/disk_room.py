"""How much of the disk is left for values."""

import shutil
from pathlib import Path

from crdtcache.storage.change_log.change_log_file import ENTRIES

_SLACK_BYTES = 256_000  # disk space kept free for the context and the first pages of a journal


class DiskRoom:
    """Computes how much disk space the change log in `folder` needs. It has priority over evicted values.

    Space for a second copy of the log is reserved too, because a rewrite passes the new rows, and the zeroes that erase
    the old ones, through SQLite's journal.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._file, self._journal = folder / ENTRIES, folder / f"{ENTRIES}-wal"
        self._log_bytes = self._journal_bytes = 0

    def begin(self, log_bytes: int) -> None:
        """Record the size of the log, before and after each transaction."""
        self._log_bytes, self._journal_bytes = log_bytes, _size(self._journal)

    def expect(self, size: int) -> None:
        """Record that the running transaction adds `size` bytes."""
        self._log_bytes += size

    def left(self) -> int:
        """The free bytes that the entries do not need; negative if they lack some."""
        file_grows = max(0, self._log_bytes - _size(self._file))
        journal_grows = max(0, self._journal_bytes + self._log_bytes - _size(self._journal))
        try:
            free = shutil.disk_usage(self._folder).free
        except OSError:  # such as a removed folder, which the save itself notices
            return 1 << 62
        # The extra tenth allows for pages that SQLite does not fill completely.
        return free - (file_grows + journal_grows) * 11 // 10 - _SLACK_BYTES


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
