"""Reports the statements and flushes of each session to its `AttachedRows`.

Statements are taken from the connection, which sees them all, however they were written.
"""

from __future__ import annotations

import weakref
from typing import Any, Final

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.engine.cursor import FullyBufferedCursorFetchStrategy
from sqlalchemy.orm import InstanceEvents, Mapper, Session

from crdtcache.contrib._sqlalchemy.attached_rows import AttachedRows, TransactionSoFar, attached_mappers
from crdtcache.contrib._sqlalchemy.filters import has_filter
from crdtcache.contrib._sqlalchemy.locks import RowLock
from crdtcache.contrib._sqlalchemy.rereading import was_attached
from crdtcache.contrib._sqlalchemy.statements import SqlEffect, effect_of

_MERGED: Final = "_sa_event_merge_wo_load"
_of_session: Final[weakref.WeakKeyDictionary[Any, AttachedRows]] = weakref.WeakKeyDictionary()
_of_connection: Final[weakref.WeakKeyDictionary[Any, weakref.WeakSet[AttachedRows]]] = weakref.WeakKeyDictionary()
_attaching: Final[weakref.WeakSet[Any]] = weakref.WeakSet()  # the sessions that `attach` has got


def listen() -> None:
    """Watch all sessions. The first `attach` of a session must know what its transaction has done before."""
    event.listen(Session, "after_transaction_create", _created)
    event.listen(Session, "after_begin", _connected)
    event.listen(Session, "detached_to_persistent", _added, raw=True)
    event.listen(Session, "before_flush", _before_flush)
    event.listen(Session, "after_flush", _flushed)
    event.listen(Session, "after_flush_postexec", _after_flush)
    event.listen(Session, "before_commit", _before_commit)
    event.listen(Session, "after_transaction_end", _ended)
    event.listen(Session, "after_soft_rollback", _after_rollback)
    event.listen(Engine, "before_cursor_execute", _before_statement)
    event.listen(Engine, "after_cursor_execute", _after_statement)
    event.listen(Engine, "after_execute", _after_result)
    if hasattr(InstanceEvents, _MERGED):  # early releases of SQLAlchemy 1.4 lack it
        event.listen(Mapper, _MERGED, _merged, raw=True)


def rows_of(session: Any) -> AttachedRows:
    """The attached rows of `session`."""
    rows = _of_session.get(session)
    if rows is None:
        rows = _of_session[session] = AttachedRows(session)
        # A transaction has connections here only if it began before `listen`.
        transaction = session.get_transaction()
        for connection, *_ in () if transaction is None else transaction._connections.values():  # noqa: SLF001
            rows.progress.has_unseen_part = True
            _connected(session, transaction, connection)
    return rows


def prepare_to_attach(session: Any) -> AttachedRows:
    """As `rows_of`, and add the listener that would slow the queries of other sessions down."""
    if session not in _attaching:
        _attaching.add(session)
        event.listen(session, "do_orm_execute", _execute)
    return rows_of(session)


def _is_flush(transaction: Any) -> bool:
    """Whether `transaction` is the one that SQLAlchemy puts around a flush or a bulk call."""
    return transaction.parent is not None and not transaction.nested


def _created(session: Any, transaction: Any) -> None:
    rows = rows_of(session)
    if _is_flush(transaction):
        rows.progress.is_flushing = True
    elif transaction.parent is None and isinstance(session.bind, Connection):
        rows.progress.has_unseen_part = session.bind.in_transaction()
        _connected(session, transaction, session.bind)


def _connected(session: Any, _transaction: object, connection: Any) -> None:
    _of_connection.setdefault(connection, weakref.WeakSet()).add(rows_of(session))


def _added(session: Any, state: Any) -> None:
    if was_attached(state):
        prepare_to_attach(session).adopt(state)


def _merged(state: Any, _context: object) -> None:
    """Follow the result of `merge(load=False)`. The event does not name the original, so its class must do."""
    if state.mapper in attached_mappers:
        prepare_to_attach(state.session).adopt_merged(state)


def _before_flush(session: Any, *_: object) -> None:
    rows_of(session).before_flush()


def _flushed(session: Any, _context: object) -> None:
    rows_of(session).note_flushed_rows()


def _after_flush(session: Any, _context: object) -> None:
    rows = rows_of(session)
    rows.progress.is_flushing = False
    rows.reread_due()


def _before_commit(session: Any) -> None:
    rows_of(session).progress.is_committing = not session.in_nested_transaction()


def _ended(session: Any, transaction: Any) -> None:
    rows = rows_of(session)
    if transaction.parent is None:
        rows.progress = TransactionSoFar()
    elif _is_flush(transaction):
        _after_flush(session, None)


def _after_rollback(session: Any, transaction: Any) -> None:
    if transaction.nested:
        rows_of(session).reread_due()


def _watchers(connection: Any) -> list[AttachedRows]:
    return [rows for rows in _of_connection.get(connection, ()) if not rows.is_rereading]


def _before_statement(connection: Any, _cursor: object, sql: str, _values: object, context: Any, _many: bool) -> None:
    for rows in _watchers(connection):
        rows.before_statement(effect_of(sql, context))


def _after_statement(connection: Any, cursor: Any, sql: str, values: object, context: Any, _many: bool) -> None:
    """Read the rows again before SQLAlchemy compares their versions with those in the result of a lock."""
    for rows in _watchers(connection):
        effect = effect_of(sql, context)
        rows.after_statement(effect)
        # SQLAlchemy still needs the cursor of a write or a sequence, so those are left to `_after_result`.
        rereads_now = rows.can_reread() and _is_query(context)
        result = _fetch_all(cursor, context) if rereads_now else None
        if effect is SqlEffect.LOCK and rows.progress.due:
            rows.progress.due_locks.append(RowLock(sql, values, result))
        if rereads_now:
            rows.reread_due()


def _fetch_all(cursor: Any, context: Any) -> list[Any] | None:
    """Buffer the result. A streamed query locks a row only when it is fetched, and may block its connection."""
    has_rows = cursor.description is not None or context._is_server_side  # noqa: SLF001
    if not has_rows or isinstance(context.cursor_fetch_strategy, FullyBufferedCursorFetchStrategy):
        return None
    result = list(cursor.fetchall())
    context.cursor_fetch_strategy = FullyBufferedCursorFetchStrategy(cursor, cursor.description, result)
    return result


def _after_result(connection: Any, statement: object, *_: object) -> None:
    for rows in _watchers(connection):
        if has_filter(statement):
            rows.note_filter()
        rows.reread_due()


def _execute(query: Any) -> Any:
    """Let an UPDATE of the ORM repeat its change in the session's objects first. It would count twice otherwise."""
    if not (query.is_update or query.is_delete):
        return None
    with rows_of(query.session).postponed():
        return query.invoke_statement()


def _is_query(context: Any) -> bool:
    """Whether `context` runs a statement, and no write or sequence that SQLAlchemy has built."""
    if context is None or context.is_crud:
        return False
    return bool(context.is_text or context.compiled is not None)
