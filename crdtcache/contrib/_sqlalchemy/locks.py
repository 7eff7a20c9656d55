"""Tells which rows a lock is meant for. Only their objects may get a newer `version_id_col` or collection.

A row that is wrongly left out keeps its old version, so saving it raises `StaleDataError` and damages nothing.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any, Final
from uuid import UUID

from crdtcache.contrib._sqlalchemy.statements import SqlEffect

_NAMED: Final = re.compile(r"%\((\w+)\)s|(?<!:):(\w+)")
_POSITIONAL: Final = re.compile(r"\$(\d+)|\?|%s")
_OF_A_TABLE: Final = re.compile(r"\b(?:from|update|into)\s")
# A subquery without a lock of its own. It may have two further levels of parentheses.
_SUBQUERY: Final = re.compile(
    r"\(\s*select\s(?:(?!for\s+update|for\s+share|lock\s+in)[^()]|\((?:[^()]|\([^()]*\))*\))*\)"
)
_OR: Final = re.compile(r"(?<![\w'])or\b|\bor(?![\w'])")  # not the parameter 'or'
# Parentheses with an OR. They may have one further level.
_ALTERNATIVES: Final = re.compile(r"\((?:[^()]|\([^()]*\))*?\bor\b(?:[^()]|\([^()]*\))*\)")
_PLAIN_SELECT: Final = re.compile(r"\s*select\s([^(*]*?)\sfrom\s")


class RowLock:
    """A statement that has locked rows, with the `parameters` that its driver has got, and its `rows` if known."""

    def __init__(self, sql: str, parameters: Any, rows: Sequence[Any] | None, dialect: Any, effect: SqlEffect) -> None:
        self.dialect = dialect
        #: Whether it is a write, which the caller may use as a lock.
        self.is_update = effect is not SqlEffect.LOCK
        self._statement = sql, parameters
        self._rows = rows

    @cached_property
    def _sql(self) -> str:
        return re.sub(r'["`\[\]]', "", _with_values(*self._statement)).lower()

    def is_for_other_rows(self, state: Any) -> bool:
        """Whether the statement locks rows, but not that of an object. An advisory lock may be meant for any."""
        return _OF_A_TABLE.search(self._sql) is not None and not self.may_cover(state)

    def may_cover(self, state: Any) -> bool:
        """Whether the statement names the table of an object, and does not return or ask for other primary keys."""
        is_named = re.search(rf"\b{_tables_of(state)}\b", self._sql) is not None
        return is_named and all(self._matches(state, _key_of(state), self._sql))

    def holds(self, state: Any) -> bool:
        """Whether the statement has locked the row of an object. If its text and result cannot tell, assume so."""
        sql = _SUBQUERY.sub("", self._sql)
        sources = re.findall(rf"(?:\b(?:from|join|update|into)\s|,)[\s(]*(?:\w+\.)?{_tables_of(state)}\b(?!\.)", sql)
        if not sources:
            return False
        if len(sources) > len(state.mapper.tables):  # a self-join, whose aliases may stand for any row
            return True
        common = _ALTERNATIVES.sub("", sql)  # a key outside the parentheses applies to each alternative in them
        if not (_OR.search(common) or all(self._matches(state, _key_of(state), common))):
            return False
        return any(self._may_select(state, alternative) for alternative in _OR.split(sql))

    def _may_select(self, state: Any, conditions: str) -> bool:
        """Whether these conditions, which have no OR, may hold for the row of an object."""
        if by_key := self._matches(state, _key_of(state), conditions):
            return all(by_key)
        loaded = [(each.columns[0], state.dict.get(each.key)) for each in state.mapper.column_attrs]
        by_others = self._matches(state, (pair for pair in loaded if type(pair[1]) in (str, int, UUID)), conditions)
        return any(by_others) or not by_others  # some of the loaded values may be outdated

    def _matches(self, state: Any, values: Iterable[tuple[Any, object]], sql: str) -> list[bool]:
        """For each of these columns that is in the result or that `sql` asks for: whether it has that value there."""
        matches = []
        for column, value in values:
            name = rf"(?<![\w.])(?:(?:\w+\.)?{_tables_of(state)}\.)?{re.escape(str(column.name).lower())}\b"
            found = self._returned(name) if column.primary_key else None
            if found is None:
                found = _asked_for(name, sql)
            if found is not None:
                matches.append(_as_word(value) in found or _as_word(self._for_driver(column, value)) in found)
        return matches

    def _for_driver(self, column: Any, value: object) -> object:
        """The form in which the driver gets the value of a column, such as the 16 bytes of a UUID."""
        convert = column.type.dialect_impl(self.dialect).bind_processor(self.dialect)
        return value if convert is None else convert(value)

    def _returned(self, name: str) -> set[str] | None:
        """The values in the column of the result that fits the pattern `name`; None if it has no such column."""
        select = _PLAIN_SELECT.match(self._sql)
        if select is None or self._rows is None:
            return None
        for position, column in enumerate(select[1].split(",")):
            if re.match(name, column.strip()):
                return {_as_word(row[position]) for row in self._rows}
        return None


class HeldLocks:
    """The locks of one transaction on MySQL or MariaDB, where a plain read shows the snapshot even of a locked row.

    So those rows need a locking read. No other row may get one, or the jobs of users who share it would deadlock.
    """

    def __init__(self) -> None:
        self.locks: list[RowLock] = []
        self._checked: dict[object, int] = {}  # for each row, the number of locks that are known not to hold it

    def covers(self, state: Any) -> bool:
        """Whether one of the locks holds the row of an object."""
        for number in range(self._checked.get(state.key, 0), len(self.locks)):
            if self.locks[number].holds(state):
                return True
            self._checked[state.key] = number + 1
        return False


def _asked_for(name: str, sql: str) -> set[str] | None:
    """The constants with which `sql` compares the column that fits the pattern `name`; None if there are none."""
    operands = re.findall(rf"{name}\s*(?:=\s*('[^']*'|\d+)|in\s*\(\s*(['\d][^)]*))", sql)
    constants = re.findall(r"'[^']*'|\d+", " ".join(one or several for one, several in operands))
    return set(map(_as_word, constants)) or None


def _key_of(state: Any) -> Iterable[tuple[Any, object]]:
    return zip(state.mapper.primary_key, state.identity, strict=True)


def _tables_of(state: Any) -> str:
    """A pattern for the names of the tables of an object."""
    return f"(?:{'|'.join(re.escape(table.name.lower()) for table in state.mapper.tables)})"


def _as_word(value: object) -> str:
    """Text for a key that is the same in Python and in each driver, also for a UUID."""
    return re.sub(r"\W", "", str(value)).lower()


def _with_values(sql: str, parameters: Any) -> str:
    if isinstance(parameters, Mapping):
        return _NAMED.sub(lambda place: f"'{_as_word(parameters.get(place[1] or place[2]))}'", sql)
    numbered = {str(number): value for number, value in enumerate(parameters or (), 1)}
    in_order = iter(numbered.values())
    return _POSITIONAL.sub(lambda place: f"'{_as_word(numbered.get(place[1], next(in_order, None)))}'", sql)
