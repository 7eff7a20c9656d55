"""Tells which rows a lock is meant for. Only their objects may get a newer `version_id_col` or collection.

A row that is wrongly left out keeps its old version, so saving it raises `StaleDataError` and damages nothing.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

_NAMED: Final = re.compile(r"%\((\w+)\)s|(?<!:):(\w+)")
_POSITIONAL: Final = re.compile(r"\$(\d+)|\?|%s")
_OF_A_TABLE: Final = re.compile(r"\b(?:from|update|into)\s")
_PLAIN_SELECT: Final = re.compile(r"\s*select\s([^(*]*?)\sfrom\s")


class RowLock:
    """A statement that has locked rows, with the `parameters` that its driver has got, and its `rows` if known.

    `is_update`: it is a write, which the caller may use as a lock.
    """

    def __init__(self, sql: str, parameters: Any, rows: Sequence[Any] | None, *, is_update: bool) -> None:
        self.is_update = is_update
        self._sql = re.sub(r'["`\[\]]', "", _with_values(sql, parameters)).lower()
        self._rows = rows

    def is_for_other_rows(self, state: Any) -> bool:
        """Whether the statement locks rows, but not that of an object. An advisory lock may be meant for any."""
        return _OF_A_TABLE.search(self._sql) is not None and not self.may_cover(state)

    def may_cover(self, state: Any) -> bool:
        """Whether the statement names the table of an object, and does not return or ask for other primary keys."""
        tables = "|".join(re.escape(table.name.lower()) for table in state.mapper.tables)
        if not re.search(rf"\b(?:{tables})\b", self._sql):
            return False
        for column, value in zip(state.mapper.primary_key, state.identity, strict=True):
            name = rf"(?<![\w.])(?:(?:\w+\.)?(?:{tables})\.)?{re.escape(column.name.lower())}\b"
            keys = self._returned(name)
            if keys is None:
                keys = self._asked_for(name)
            if keys is not None and _as_word(value) not in keys:
                return False
        return True

    def _returned(self, name: str) -> set[str] | None:
        """The values in the column of the result that fits the pattern `name`; None if it has no such column."""
        select = _PLAIN_SELECT.match(self._sql)
        if select is None or self._rows is None:
            return None
        for position, column in enumerate(select[1].split(",")):
            if re.match(name, column.strip()):
                return {_as_word(row[position]) for row in self._rows}
        return None

    def _asked_for(self, name: str) -> set[str] | None:
        """The constants with which the statement compares that column; None if there are none."""
        operands = re.findall(rf"{name}\s*(?:=\s*('[^']*'|\d+)|in\s*\(\s*(['\d][^)]*))", self._sql)
        constants = re.findall(r"'[^']*'|\d+", " ".join(one or several for one, several in operands))
        return set(map(_as_word, constants)) or None


def _as_word(value: object) -> str:
    """Text for a key that is the same in Python and in each driver, also for a UUID."""
    return re.sub(r"\W", "", str(value)).lower()


def _with_values(sql: str, parameters: Any) -> str:
    if isinstance(parameters, Mapping):
        return _NAMED.sub(lambda place: f"'{_as_word(parameters.get(place[1] or place[2]))}'", sql)
    numbered = {str(number): value for number, value in enumerate(parameters or (), 1)}
    in_order = iter(numbered.values())
    return _POSITIONAL.sub(lambda place: f"'{_as_word(numbered.get(place[1], next(in_order, None)))}'", sql)
