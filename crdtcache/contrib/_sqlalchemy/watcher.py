"""Sees what the transactions of each session do. It is the one source of that for `attach` and for invalidation.

Statements are taken from the connection, which sees them all, however they were written.

Decision: the listeners for statements are those of the dialect. A single one on the engine would make each connection
set up all its events, which takes half as long as a quick query. A transaction that began before the listeners may have
done anything.
"""

import weakref
from typing import Any, ClassVar, Final

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.orm import Session

from crdtcache.contrib._sqlalchemy.attached_rows import AttachedRows, TransactionSoFar
from crdtcache.contrib._sqlalchemy.filters import has_filter, mark_objects_of
from crdtcache.contrib._sqlalchemy.locks import RowLock
from crdtcache.contrib._sqlalchemy.statements import SqlEffect, effect_of
from crdtcache.loading.runs import inside
from crdtcache.loading.transactions.tracking import Transaction
from crdtcache.values.libraries.sqlalchemy_rows import has_rows

_NAME: Final = "_crdtcache_watcher"  # a session has one, and a connection a tuple of them


class FollowedTransaction(Transaction):
    """The outermost transaction of a session. It does not keep alive a session that was dropped without `close`."""

    def __init__(self, watcher: Watcher) -> None:
        super().__init__(follows_commit=watcher.has_committed)
        self._session = watcher.session
        self._progress = watcher.progress
        self.committed = False

    def is_open(self) -> bool:
        return not self.ended and self._session() is not None

    def is_dirty(self) -> bool:
        session = self._session()
        return super().is_dirty() or (session is not None and bool(session.new or session.deleted or session.dirty))

    def rejects(self, value: object) -> bool:
        session = self._session()
        if session is None:
            return False
        is_untouched = self._progress.only_reads and session._is_clean()  # noqa: SLF001 - `dirty` would slow each hit
        return not is_untouched and has_rows(value)


class Watcher:
    """What is known of one session."""

    #: Whether `follow_sessions` was called, as it is for the first mapped object that passes through the cache.
    sees_objects: ClassVar[bool] = False

    def __init__(self, session: Any) -> None:
        self.session: weakref.ref[Any] = weakref.ref(session)
        self.progress = TransactionSoFar()
        #: The open transaction, if it is followed.
        self.transaction: FollowedTransaction | None = None
        #: Whether the last followed transaction has committed.
        self.has_committed = False
        #: The rows that may have to be read again. None until the session has got one.
        self.rows: AttachedRows | None = None

    def watch(self, connection: Any) -> None:
        """See the statements of `connection` from now on."""
        others = watchers_of(connection)
        if others:
            others = tuple(each for each in others if each is not self and each.session() is not None)
        setattr(connection, _NAME, (*others, self))

    def before_statement(self, connection: Any, sql: str, values: object, context: Any) -> None:
        """Note a statement that is about to run."""
        effect = effect_of(sql, context)
        if self.transaction is not None:
            self.transaction.note(sql)
        if self.rows is None:
            if effect is not SqlEffect.READ and self.progress.note(effect):
                self.progress.note_lock(RowLock(sql, values, None, connection, effect))
        elif self.rows.is_rereading:
            return
        else:
            self.rows.before_statement(effect)  # it notes the statement once that has succeeded
        if (Watcher.sees_objects or inside.get()) and has_filter(context) and (session := self.session()) is not None:
            mark_objects_of(session)

    def end(self) -> None:
        """Note that the outermost transaction has ended."""
        if self.rows is None and self.progress.takes_cached_rows():
            self.progress.is_committing = False  # nothing else has changed, and most transactions only read
        else:
            self.progress = TransactionSoFar()
        if self.rows is not None:
            self.rows.progress = self.progress
        transaction, self.transaction = self.transaction, None
        if transaction is not None:
            self.has_committed = transaction.committed
            transaction.end(committed=transaction.committed)


def watch_sessions() -> None:
    """Add the watcher's listeners. `events.listen` does that once."""
    event.listen(Engine, "do_execute", _before_statement)
    event.listen(Engine, "do_executemany", _before_statement)
    event.listen(
        Engine, "do_execute_no_params", lambda cursor, sql, context: _before_statement(cursor, sql, (), context)
    )
    event.listen(Session, "after_transaction_end", _ended)
    event.listen(Session, "after_begin", _connected)
    event.listen(Session, "after_transaction_create", _created)


def watcher_of(session: Any, unused: object = None) -> Watcher:
    """The watcher of `session`. `unused` is a connection that it has only just got."""
    watcher: Watcher | None = getattr(session, _NAME, None)
    if watcher is None:
        watcher = Watcher(session)
        setattr(session, _NAME, watcher)
        # A transaction has connections here only if it began before `watch_sessions`.
        transaction = session.get_transaction()
        for connection, *_ in () if transaction is None else transaction._connections.values():  # noqa: SLF001
            if connection is not unused:
                watcher.progress.has_unseen_part = watcher.progress.began_unwatched = True
                watcher.watch(connection)
                watcher.transaction = FollowedTransaction(watcher)
                watcher.transaction.wrote = True
    return watcher


def watchers_of(connection: Any) -> tuple[Watcher, ...]:
    """The watchers of the sessions that use `connection`."""
    return getattr(connection, _NAME, ())


def _is_flush(transaction: Any) -> bool:
    """Whether `transaction` is the one that SQLAlchemy puts around a flush or a bulk call."""
    return transaction.parent is not None and not transaction.nested


def _created(session: Any, created: Any) -> None:
    watcher = watcher_of(session)
    if created.parent is None:
        watcher.transaction = FollowedTransaction(watcher)
        if isinstance(session.bind, Connection):
            watcher.progress.has_unseen_part = session.bind.in_transaction()
            watcher.watch(session.bind)
    elif _is_flush(created):
        watcher.progress.is_flushing = True
    if watcher.transaction is not None:
        watcher.transaction.enter()


def _connected(session: Any, _transaction: object, connection: Any) -> None:
    watcher_of(session, unused=connection).watch(connection)


def _before_statement(_cursor: object, sql: str, values: object, context: Any) -> None:
    connection = getattr(context, "root_connection", None)
    for watcher in getattr(connection, _NAME, ()):
        watcher.before_statement(connection, sql, values, context)


def _ended(session: Any, ended: Any) -> None:
    watcher = watcher_of(session)
    if ended.parent is None:
        watcher.end()
    elif _is_flush(ended):
        watcher.progress.is_flushing = False
        if watcher.rows is not None:
            watcher.rows.reread_due()
