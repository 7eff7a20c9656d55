"""Tells which rows a statement may have locked. Of the rows of its tables, only the primary key rules one out.

Only the objects of those rows may get a newer `version_id_col` or collection.
"""

import weakref
from collections.abc import Collection
from functools import cached_property
from typing import Any, Final
from uuid import UUID

from crdtcache.contrib._sqlalchemy.locked_tables import LockedTables, ResultRows, TableUse
from crdtcache.contrib._sqlalchemy.statements import SqlEffect

_VIEWS = "SELECT LOWER(table_name) FROM information_schema.views WHERE table_schema <> 'sys'"
#: For each engine, the names of all views, and the names of tables that had been seen when those were read.
_views: Final[weakref.WeakKeyDictionary[Any, tuple[set[str], set[str]]]] = weakref.WeakKeyDictionary()


class RowLock:
    """A statement that has locked rows, with the `parameters` that its driver has got, and its `result` if known."""

    def __init__(
        self, sql: str, parameters: Any, result: ResultRows | None, connection: Any, effect: SqlEffect
    ) -> None:
        self.dialect = connection.dialect
        self._connection = connection
        #: Whether it is a write, which the caller may use as a lock.
        self.is_update = effect is not SqlEffect.LOCK
        self._statement = sql, parameters, result
        self._is_procedure = effect is SqlEffect.CALL
        self._keys: dict[int, _KeyValues] = {}  # for each list of values in `_tables`, by its id

    @cached_property
    def _tables(self) -> LockedTables:
        return LockedTables(*self._statement)

    def is_for_other_rows(self, state: Any) -> bool:
        """Whether the statement locks rows, but not that of an object. An advisory lock may be meant for any."""
        has_table = not self._tables.names.isdisjoint(("from", "update", "into"))
        return has_table and not self.may_cover(state)

    def may_cover(self, state: Any) -> bool:
        """Whether the statement names the table of an object, and does not return or ask for other primary keys."""
        own = {table.name.lower() for table in state.mapper.tables}
        if self._tables.sources is None:
            return not own.isdisjoint(self._tables.names)
        sources = [source for source in self._tables.sources if source.table in own]
        ruled_out = [self._has_other_keys(source, state) for source in sources]
        # A class may have several tables, of which one is enough. But each alias of a table may stand for the row.
        is_self_join = len({source.table for source in sources}) < len(sources)
        return not all(ruled_out) if is_self_join else bool(sources) and not any(ruled_out)

    def holds(self, state: Any) -> bool:
        """Whether the statement may have locked the row of an object, also through a procedure or a view."""
        if self._is_procedure or self.may_cover(state):
            return True
        own = {table.name.lower() for table in state.mapper.tables}
        if self._tables.sources is not None:
            return self._has_view(own | {source.table for source in self._tables.sources})
        known = own | {table.name.lower() for table in state.mapper.registry.metadata.tables.values()}
        return known.isdisjoint(self._tables.names) or self._has_view(own | (known & self._tables.names))

    def _has_view(self, tables: set[str]) -> bool:
        """Only the database knows, because SQLAlchemy has a `Table` for a view too. It is asked for each new name."""
        views, seen = _views.get(self._connection.engine, (set(), set()))
        if not tables <= seen:
            views = set(self._connection.exec_driver_sql(_VIEWS).scalars())
            _views[self._connection.engine] = views, seen | tables
        return not views.isdisjoint(tables)

    def _has_other_keys(self, source: TableUse, state: Any) -> bool:
        for key, value in zip(state.mapper.primary_key, state.identity, strict=True):
            columns = state.mapper.get_property_by_column(key).columns
            names = {column.name.lower() for column in columns if column.table.name.lower() == source.table}
            convert = key.type.dialect_impl(self.dialect).bind_processor(self.dialect)
            forms = [_comparable(value), _comparable(value if convert is None else convert(value))]
            if any(name in names and self._keys_of(values).lack(forms) for name, values in source.values):
                return True
        return False

    def _keys_of(self, values: list[object]) -> _KeyValues:
        if id(values) not in self._keys:
            self._keys[id(values)] = _KeyValues(values)
        return self._keys[id(values)]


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


class _KeyValues:
    """The values that a statement has asked for or returned in a column of a primary key."""

    def __init__(self, values: list[object]) -> None:
        self._values = set(map(_comparable, values))
        self._kinds = set(map(type, self._values))

    def lack(self, forms: Collection[object]) -> bool:
        """Whether a key certainly is none of them. Its `forms` are the one of Python and the one of the driver."""
        kinds = {type(form) for form in forms if form is not None}
        return self._kinds <= kinds and self._values.isdisjoint(forms)


def _comparable(value: object) -> object:
    """A key in a form that differs from another only if a database sees a difference too; None if there is none.

    A collation may ignore case, spaces and signs. It may also take "Zoë" for "zoe", so only ASCII is compared.
    """
    if isinstance(value, UUID) or (isinstance(value, str) and value.isascii()):
        return "".join(filter(str.isalnum, str(value))).lower()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value).rstrip(b"\0")
    return value if type(value) is int else None
