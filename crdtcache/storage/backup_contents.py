"""Reads a copied folder back as a node would load it, and counts which of its keys have a value.

Decision: the latest change of each key is found in a scratch SQLite file. A dict would take as much memory as the node
itself, and a backup often runs in the node's container.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Iterable, Iterator
from enum import StrEnum
from pathlib import Path
from typing import Final

import msgpack

from crdtcache.core.entry import (
    DEAD,
    EXPIRES,
    GHOST,
    LOADING,
    STATE,
    VALUE,
    Entry,
    Key,
    cleared,
    is_guard,
    key_bytes,
    pack,
)
from crdtcache.core.map.internal_keys import counter_of, is_tag, space_of, text_of
from crdtcache.storage.disk_format import decode_accounted, decode_changes
from crdtcache.storage.overflow_file import ValueFile

ANY_SIZE: Final = 1 << 62
"""The `max_value_bytes` with which a backup decodes rows."""

_SETUP: Final = """
    PRAGMA journal_mode = OFF;
    PRAGMA synchronous = OFF;
    PRAGMA cache_size = -8000;
    CREATE TABLE entries (key BLOB PRIMARY KEY, entry BLOB) WITHOUT ROWID;
    CREATE TABLE counters (key BLOB PRIMARY KEY) WITHOUT ROWID;
    CREATE TABLE absent (version BLOB PRIMARY KEY, place TEXT) WITHOUT ROWID;
"""


class Place(StrEnum):
    """Where the value of a key is. The names cross the control socket, and the texts are for the report."""

    ENTRIES = "in the entries of the copy"
    EVICTED = "among the evicted values of the copy"
    NOWHERE = "evicted by every node"
    STORE = "left in the overflow store"
    REGION = "left in their own region"
    CHANGED = "changed during the backup"
    UNKNOWN = "not in this folder"


class Contents:
    """The keys of one copy. `scratch` is a file that exists until `close`."""

    def __init__(self, scratch: Path) -> None:
        scratch.touch(0o600)
        self._scratch = scratch
        self._database = sqlite3.connect(scratch)
        self._database.executescript(_SETUP)
        self._clears: dict[str, tuple[int, int]] = {}  # the latest clear of each namespace

    def close(self) -> None:
        """Remove the scratch file."""
        self._database.close()
        self._scratch.unlink()

    def begin(self) -> None:
        """Forget the entries, because a later copy follows. What `note_absent` has noted stays."""
        self._database.executescript("DELETE FROM entries; DELETE FROM counters;")

    def take(self, row: bytes) -> bool:
        """Apply the next row of the change log. Returns whether a node could read it."""
        try:
            changes = decode_changes(row, ANY_SIZE)
        except ValueError:
            return False
        rows = []
        for key, entry in changes:
            if entry is None or entry[STATE] in (DEAD, LOADING):
                rows.append((key_bytes(key), b""))
                if entry is not None and (space := space_of(key)) is not None:
                    self._clears[space] = entry[:2]
            else:
                rows.append((key_bytes(key), pack(entry if entry[STATE] == GHOST else (*entry[:VALUE], None))))
        self._database.executemany("INSERT OR REPLACE INTO entries VALUES (?, ?)", rows)
        return True

    def size(self) -> int:
        """The number of entries, which is at least that of the keys that `places` yields."""
        return int(self._database.execute("SELECT count(*) FROM entries WHERE entry != x''").fetchone()[0])

    def places(self, context: bytes, values: ValueFile) -> Iterator[tuple[Key, Entry, Place]]:
        """Each key that a lookup would find, with the place of its value. Tags and other internal keys are left out."""
        mark = decode_accounted(context).clear_mark if context else (0, 0)
        now_ms = 1_000 * time.time()
        for row in self._database.execute("SELECT key, entry FROM entries WHERE entry != x''"):
            key = msgpack.unpackb(row[0], use_list=False)
            entry = msgpack.unpackb(row[1], use_list=False)
            if 0 < entry[EXPIRES] <= now_ms or cleared(entry, mark) or self._is_cleared(key, entry):
                continue
            if is_tag(key) or is_guard((*entry[:STATE], GHOST, None)):
                continue
            if (counter := counter_of(key)) is not None:
                if self._is_new_counter(counter):
                    yield counter, entry, Place.ENTRIES
            elif entry[STATE] != GHOST:
                yield key, entry, Place.ENTRIES
            elif values.has(key, entry):
                yield key, entry, Place.EVICTED
            else:
                yield key, entry, self._noted(entry)

    def note_absent(self, places: Iterable[tuple[Entry, Place]]) -> None:
        """Remember why these values are not in the copy, so that they are not looked for again."""
        rows = [(pack(entry[:2]), place.name) for entry, place in places]
        self._database.executemany("INSERT OR REPLACE INTO absent VALUES (?, ?)", rows)

    def _noted(self, entry: Entry) -> Place:
        found = self._database.execute("SELECT place FROM absent WHERE version = ?", (pack(entry[:2]),)).fetchone()
        return Place[found[0]] if found else Place.UNKNOWN

    def _is_cleared(self, key: Key, entry: Entry) -> bool:
        if not self._clears:
            return False
        text = text_of(key)
        spaces = (text[:end] for end, character in enumerate(text) if character == ":")
        return any(cleared(entry, self._clears[space]) for space in spaces if space in self._clears)

    def _is_new_counter(self, counter: Key) -> bool:
        """Whether this counter has yet to be counted. It has several registers, and perhaps an entry of its own."""
        packed = (key_bytes(counter),)
        if self._database.execute("SELECT 1 FROM entries WHERE key = ? AND entry != x''", packed).fetchone():
            return False
        return self._database.execute("INSERT OR IGNORE INTO counters VALUES (?)", packed).rowcount > 0
