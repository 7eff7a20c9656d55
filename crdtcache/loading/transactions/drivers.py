"""Asks a database driver what no ORM knows: whether a transaction is open, and when a statement is over."""

import gc
import sys
import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import closing, suppress
from string.templatelib import Template
from typing import Any, Final

from crdtcache.process.import_hooks import imported

_OPEN_IN_LIBPQ: Final = (1, 2, 3)  # PQTRANS_ACTIVE, PQTRANS_INTRANS and PQTRANS_INERROR
_OPEN_IN_MYSQL: Final = 1  # SERVER_STATUS_IN_TRANS
_OPEN_QUERIES: Final = "_crdtcache_queries"


def text_of(statement: Any, connection: object) -> str:
    """The text that the driver's `connection` sends for `statement`. It is empty if the driver will refuse that."""
    if isinstance(statement, str):
        return statement
    if isinstance(statement, bytes | bytearray):
        return statement.decode(errors="replace")
    with suppress(Exception):
        is_template = isinstance(statement, Template)
        return str(
            imported("psycopg.sql").as_string(statement, connection) if is_template else statement.as_string(connection)
        )
    return ""


def in_transaction(connection: Any) -> bool | None:
    """Whether the driver's `connection` has a transaction open. None if it cannot tell. This sends nothing."""
    try:
        if hasattr(connection, "in_transaction"):  # sqlite3, aiosqlite and mysql-connector
            return bool(connection.in_transaction)
        if hasattr(connection, "info"):  # psycopg
            return connection.info.transaction_status in _OPEN_IN_LIBPQ
        if hasattr(connection, "server_status"):  # PyMySQL and its forks
            return bool(connection.server_status & _OPEN_IN_MYSQL)
        return bool(connection.is_in_transaction())  # asyncpg
    except Exception:  # noqa: BLE001 - it is closed, or of another driver
        return None


def has_written(connection: Any) -> bool:
    """Whether the open transaction of a `connection` to PostgreSQL has written. It takes a query."""
    with suppress(Exception), closing(connection.cursor()) as cursor:  # the caller's statement will meet that error too
        cursor.execute("SELECT txid_current_if_assigned()")
        return cursor.fetchone()[0] is not None
    return False


def _is_of_sqlite(cursor: object) -> bool:
    return "sqlite3" in sys.modules and isinstance(cursor, sys.modules["sqlite3"].Cursor)


def commits_at_fetch(cursor: Any) -> bool:
    """Whether the write that `cursor` has just run is committed only once its rows are fetched, as by SQLite."""
    return _is_of_sqlite(cursor) and cursor.description is not None and not cursor.connection.in_transaction


class FetchedCursor:
    """Replaces a database `cursor` whose `rows` were fetched early to finish its statement, and returns them."""

    def __init__(self, cursor: Any, rows: list[Any]) -> None:
        self.cursor = cursor
        self._rows = deque(rows)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.cursor, name)

    def __iter__(self) -> Iterator[Any]:
        return iter(self.fetchone, None)

    def fetchone(self) -> Any:
        """The next row, or None."""
        return self._rows.popleft() if self._rows else self.cursor.fetchone()

    def fetchmany(self, size: int = 1) -> list[Any]:
        """Up to `size` rows."""
        return [row for _, row in zip(range(size), self, strict=False)]

    def fetchall(self) -> list[Any]:
        """All remaining rows."""
        return [*self]


def oldest_open_query[T](holder: object, cursor: Any, began: T) -> T:
    """Record that a query of `cursor` begins at `began`, and return the start of the snapshot that it reads.

    That is usually `began`. But SQLite keeps one snapshot for a connection while any of its queries has rows left, so
    there a new query reads the same snapshot as the open ones, even if the query that took it has finished. `holder`
    stands for the connection, and keeps the records.
    """
    cursor = getattr(getattr(cursor, "_cursor", None), "_cursor", cursor)  # SQLAlchemy and aiosqlite each wrap it
    if not _is_of_sqlite(cursor):
        return began
    queries = [each for each in getattr(holder, _OPEN_QUERIES, ()) if each[0]() is not cursor and _is_open(each[0]())]
    oldest: T = queries[0][1] if queries else began
    setattr(holder, _OPEN_QUERIES, [*queries, (weakref.ref(cursor), oldest)])
    return oldest


def _is_open(cursor: Any) -> bool:
    """Whether a `cursor` of SQLite has rows left. No method tells that, but it holds its statement only until then."""
    has_statement = any(type(each).__name__ == "Statement" for each in gc.get_referents(cursor))
    return has_statement and cursor.description is not None
