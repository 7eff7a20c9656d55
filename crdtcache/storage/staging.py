"""Entries on their way between the table and a file, all at once: at a start, and when the file is written anew.

The native table holds no Python object for an entry besides its key and value. A dict of tuples would take 260 bytes
more for each, and the allocator would keep most of that afterwards. So the numbers are staged in one array.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Iterator
from typing import Any, Final, TypeAlias

from crdtcache.core.entry import VALUE, Entry, Key
from crdtcache.core.table.reference import PythonTable
from crdtcache.core.table.table import Table

__all__ = ["Staged", "staging_for"]

_FORGOTTEN: Final = object()
_NO_NUMBERS: Final = (0,) * VALUE


class _Columns:
    """As a dict from keys to entries or None, as far as the disk needs one."""

    def __init__(self) -> None:
        self._places: dict[Key, int] = {}
        self._numbers = array("Q")
        self._values: list[Any] = []

    def __len__(self) -> int:
        return len(self._places)

    def update(self, changes: Iterable[tuple[Key, Entry | None]], /) -> None:
        places, numbers, values = self._places, self._numbers, self._values
        for key, entry in changes:
            fields, value = (_NO_NUMBERS, _FORGOTTEN) if entry is None else (entry[:VALUE], entry[VALUE])
            place = places.setdefault(key, len(values))
            if place == len(values):
                numbers.extend(fields)
                values.append(value)
            else:
                numbers[VALUE * place : VALUE * (place + 1)] = array("Q", fields)
                values[place] = value

    def pop(self, key: Key, default: None, /) -> Entry | None:
        place = self._places.pop(key, None)
        return default if place is None else self._entry(place)

    def items(self) -> Iterator[tuple[Key, Entry | None]]:
        yield from zip(self._places, map(self._entry, self._places.values()), strict=True)

    def _entry(self, place: int) -> Any:
        value = self._values[place]
        return None if value is _FORGOTTEN else (*self._numbers[VALUE * place : VALUE * (place + 1)], value)


Staged: TypeAlias = "dict[Key, Entry | None] | _Columns"


def staging_for(table: Table) -> Staged:
    """An empty place for entries of `table`. The Python table shares its tuples with a dict."""
    return {} if isinstance(table, PythonTable) else _Columns()
