"""Opens a file of SQLite for one thread, and keeps forks away from it. Both files of `path=` use this.

Decision: no locks of SQLite, because only the process that has locked the folder opens its files. SQLite notes its own
locks in the memory of the process. A forked child inherits these notes, and could never open the file of its parent.
The lock of the folder is a file that a user may remove. So each file of SQLite has a lock of its own, too. The kernel
keeps it for this process alone, and no forked child inherits it.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from xxhash import xxh32_intdigest

from crdtcache.process.system import UNLOCKED_SQLITE, lock_for_process

__all__ = ["Foreign", "SqliteFile"]


class Foreign(Exception):
    """Fault: the user's. The file is that of another cluster. State: unchanged. Do: use a folder of its own."""


class SqliteFile:
    """The file at `path`. Only the thread that made this object may use it.

    `still` is held during each call of SQLite, and while the process forks. Otherwise a child might inherit a locked
    mutex of SQLite. `writes`: False for a folder that is read-only. Raises BlockingIOError if another process writes.
    """

    def __init__(self, path: Path, still: AbstractContextManager[object], *, writes: bool = True) -> None:
        self._still = still
        # A process that was killed leaves a journal, which `immutable` ignores. Without a journal, only that works.
        reads = "mode=ro" if _has_journal(path) else "mode=ro&immutable=1"
        source = f"{path.absolute().as_uri()}?{'mode=rw' if writes else reads}{UNLOCKED_SQLITE}"
        self._file = os.open(path, os.O_RDWR | os.O_CREAT, 0o600) if writes else -1  # the journal gets the same mode
        try:
            if writes:
                lock_for_process(self._file)
            with still:
                self._connection = sqlite3.connect(source, uri=True, isolation_level=None, timeout=0)
        except BaseException:
            self._unlock()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, tb: TracebackType | None) -> None:
        self.close()

    def claim(self, cluster: str) -> None:
        """Mark the file as that of `cluster`. Raises `Foreign` if it is that of another one."""
        mark = xxh32_intdigest(cluster.encode("utf-8", "surrogatepass")) & 0x7FFF_FFFF  # SQLite has room for 31 bits
        [[found]] = self._run("PRAGMA application_id")
        if found not in (0, mark):
            raise Foreign("it has the entries of another `cluster=`; set another `path=`, or remove the folder")
        if not found and self._file >= 0:  # it is new, or older than these marks
            with suppress(sqlite3.OperationalError):  # a file that exists can be used on a full disk
                self._run(f"PRAGMA application_id = {mark}")

    def close(self) -> None:
        """Close the file. SQLite moves its journal into it."""
        with self._still:
            self._connection.close()
        self._unlock()

    def _unlock(self) -> None:
        file, self._file = self._file, -1
        if file >= 0:
            os.close(file)

    def _run(self, statement: str, *values: object) -> list[Any]:
        with self._still:
            return self._connection.execute(statement, values).fetchall()


def _has_journal(path: Path) -> bool:
    journal = path.with_name(f"{path.name}-wal")
    return journal.exists() and journal.stat().st_size > 0
