"""The evicted values that a folder had before `overflow=` was added beside `path=`.

They stay readable until their entries are replaced or end. No value is added, and the file goes with the last one.

Decision: they are not moved into the store. It may be away or too small at the first start, and must not get
regional values. A value reaches the store when it has been read and is evicted again.
"""

from __future__ import annotations

import contextlib
import sqlite3
import threading

from crdtcache.core.entry import Entry, Key
from crdtcache.process.timeouts import TIMEOUTS
from crdtcache.process.wait import now
from crdtcache.storage.evicted_values import Silence
from crdtcache.storage.overflow_file import ValueFile, has_values, remove_values
from crdtcache.storage.overflow_thread import Overflow
from crdtcache.storage.sqlite_file import is_damage


class EarlierValues(Overflow):
    """The values that were evicted to disk before the node got an overflow store.

    New evictions and all lookups go to the store, which calls `read` for these older values. The thread of this class
    only deletes values from the file.
    """

    _is_empty = False

    def read(self, key: Key, ghost: Entry) -> Entry | Silence | None:
        """The entry of `ghost` with its value, or None if the folder does not have it."""
        try:
            return file.read(key, ghost) if (file := self._file) is not None else self._failure
        except (ValueError, TypeError):  # the row is damaged
            return None
        except (sqlite3.Error, OSError) as error:  # the file is damaged or was just closed, or the disk fails
            return None if is_damage(error) else Silence(now())

    def running(self, loaded: threading.Event) -> contextlib.AbstractContextManager[None]:  # type: ignore[override]
        """Keep the file open while the block runs, if the folder has one."""
        return super().running(loaded) if has_values(self._folder) else contextlib.nullcontext()

    def expect(self) -> None:
        """Do nothing. Lookups need not wait for the former replica to release the folder, as the store serves them."""

    def after_fork(self) -> None:
        """In a forked child: leave the file to the parent."""
        self._file = None
        super().after_fork()

    def _serve(
        self, file: ValueFile, closing: threading.Event, loaded: threading.Event, begun: threading.Event
    ) -> None:
        self._file, self._forgets, self._failure = file, False, None
        begun.set()
        self._conditions.end("disk evicted", f"evicted values are read from {self._folder} again")
        while file.count() and not closing.is_set():
            self._wake.wait(TIMEOUTS.earlier_round_s)
            self._wake.clear()
            self._give_way(file)
            if loaded.is_set():
                file.sweep(self._current, round(TIMEOUTS.earlier_pass_s / TIMEOUTS.earlier_round_s))
        self._is_empty = not file.count()
        closing.set()

    def _stop(self) -> None:
        self._file = None
        is_empty, self._is_empty = self._is_empty, False
        if is_empty:
            with contextlib.suppress(OSError):
                remove_values(self._folder)
