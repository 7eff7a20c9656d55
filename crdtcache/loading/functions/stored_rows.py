"""Remembers for which database rows `put` and `refresh` have stored results, if ORM objects are the keys.

A row has a key for each state of its object, and a key does not show its row. So a new result removes all others that
may be of the same row. Those that are known to be of other rows stay, or a loop would keep only its last result.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from typing import Any, Final

from crdtcache.values.libraries import loaded

_MOST_KEYS: Final = 10_000


class StoredRows:
    """Remembers the database rows behind one function's stored keys, so that `put` keeps those of other rows."""

    def __init__(self) -> None:
        self._rows: dict[Hashable, Hashable] = {}

    def note(self, key: Hashable, objects: Iterable[object]) -> Callable[[Any], bool]:
        """Note that `key` stands for these ORM objects. Returns a test for other keys that may be of the same rows."""
        known, rows = self._rows, frozenset(map(_row_of, objects))
        known[key] = rows
        if len(known) > 2 * _MOST_KEYS:
            self._rows = dict(list(known.items())[-_MOST_KEYS:])
        return lambda other: known.get(other, rows) == rows and other != key


def _row_of(obj: object) -> Hashable:
    """The class and the primary key of `obj`. No query is made."""
    state = loaded("sqlalchemy").inspect(obj)
    return tuple((state.key or state.mapper.identity_key_from_instance(obj))[:2])
