"""Follows the transactions of SQLAlchemy's connections, in a program that has imported it. It needs no set-up.

The connection says whether a transaction is open, and when it ends. A session adds the changes that it has not flushed
yet (`contrib._sqlalchemy.watcher`).

Decision: the listeners for statements are those of the dialect. A single one on the engine would make each connection
set up all its events, which takes half as long as a quick query. The engine's event `commit` would also come too early,
before the database has committed. So the methods that begin and end a transaction are wrapped.
"""

import functools
import weakref
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from crdtcache.loading.transactions.tracking import Transaction
from crdtcache.process.import_hooks import imported, when_imported

_TRANSACTION: Final = "_crdtcache_transaction"
WATCHERS: Final = "_crdtcache_watchers"
"""An attribute of a connection: the watchers of the sessions that use it. They see each statement first."""


class ConnectionTransaction(Transaction):
    """The transaction of one `Connection`.

    A program may keep a connection that only reads for its whole life, and never commit it. That must not switch the
    cache off. So only a statement makes this transaction dirty, and its beginning counts only if it has a snapshot.
    """

    def __init__(self, connection: Any) -> None:
        super().__init__()
        self._connection = weakref.ref(connection)
        with suppress(NotImplementedError, AttributeError):  # the dialect of another package may not know it
            self.autocommits = connection.dialect.detect_autocommit_setting(connection.connection.dbapi_connection)

    def is_open(self) -> bool:
        """False also if the connection was dropped without `close`."""
        return not self.ended and self._connection() is not None

    def is_dirty(self) -> bool:
        """Whether it has uncommitted writes."""
        return self.wrote and not self.autocommits

    def has_snapshot(self) -> bool:
        """Ask the connection. SQLite's driver may begin a transaction only at the first write."""
        connection: Any = self._connection()
        if connection.dialect.name == "sqlite":
            return getattr(connection.connection.driver_connection, "in_transaction", True)
        level = connection.get_execution_options().get("isolation_level", connection.default_isolation_level)
        return super().has_snapshot() and level != "READ COMMITTED"


def transaction_of(connection: Any) -> Transaction | None:
    """The open transaction of `connection`. It is that of the session, if a session has opened the connection."""
    transaction: Transaction | None = getattr(connection, _TRANSACTION, None)
    if transaction is not None and not transaction.ended:
        return transaction
    if connection.get_transaction() is None:
        return None
    transaction = ConnectionTransaction(connection)
    transaction.wrote = True  # it has begun before these hooks, or by `begin_twophase`
    setattr(connection, _TRANSACTION, transaction)
    return transaction


def take_over(connection: Any, transaction: Transaction) -> None:
    """Let the `transaction` of a session stand for that of a connection which it has opened, and will close."""
    if isinstance(own := getattr(connection, _TRANSACTION, None), ConnectionTransaction):
        own.end(committed=False)
    setattr(connection, _TRANSACTION, transaction)


def _beginning(begin: Callable[[Any], object]) -> Callable[[Any], object]:
    @functools.wraps(begin)
    def beginning(connection: Any) -> object:
        if connection.get_transaction() is not None:
            return begin(connection)  # which raises
        # It must exist before the call, because a listener for `begin` may send a BEGIN of its own.
        transaction = ConnectionTransaction(connection)
        setattr(connection, _TRANSACTION, transaction)
        try:
            begun = begin(connection)
        except BaseException:
            transaction.ended = True
            raise
        transaction.enter()
        return begun

    return beginning


def _ending(end: Callable[[Any], None], *, commits: bool) -> Callable[[Any], None]:
    @functools.wraps(end)
    def ending(root: Any) -> None:
        transaction = getattr(root.connection, _TRANSACTION, None)
        if not (root.is_active and isinstance(transaction, ConnectionTransaction)):
            return end(root)
        committed = False
        try:
            end(root)
            committed = commits
        finally:
            transaction.end(committed=committed)
        return None

    return ending


def _before_statement(_cursor: object, sql: str, *details: Any) -> None:
    if (context := details[-1]) is None:
        return
    connection = context.root_connection
    for watcher in getattr(connection, WATCHERS, ()):
        watcher.before_statement(sql, context)
    transaction = getattr(connection, _TRANSACTION, None)
    if transaction is None or transaction.ended:
        transaction = transaction_of(connection)
    if transaction is not None:
        transaction.note(sql)


def _failed(context: Any) -> None:
    """After a failed statement, PostgreSQL answers COMMIT by rolling back, without an error."""
    if (transaction := getattr(context.connection, _TRANSACTION, None)) is not None:
        transaction.intact = False


def _follow_connections() -> None:
    """Add the hooks, when the program has imported SQLAlchemy."""
    sqlalchemy = imported("sqlalchemy")
    for name in "do_execute", "do_executemany", "do_execute_no_params":
        sqlalchemy.event.listen(sqlalchemy.Engine, name, _before_statement)
    sqlalchemy.event.listen(sqlalchemy.Engine, "handle_error", _failed)
    sqlalchemy.Connection.begin = _beginning(sqlalchemy.Connection.begin)
    root = sqlalchemy.RootTransaction
    root.commit = _ending(root.commit, commits=True)
    root.rollback = _ending(root.rollback, commits=False)
    root.close = _ending(root.close, commits=False)


when_imported("sqlalchemy", _follow_connections)
