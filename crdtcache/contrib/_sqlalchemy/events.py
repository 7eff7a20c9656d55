"""Reports the flushes and results of a session to its `AttachedRows`.

Decision: the listeners for flushes and commits begin with the watcher, and only those for statements wait until a
session has rows. SQLAlchemy raises if an event gets a listener while it fires, and an application's listener for a
flush may well call `attach`, or run in another thread just then.
"""

import functools
import threading
import traceback
from typing import Any, Final

from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.engine.cursor import FullyBufferedCursorFetchStrategy
from sqlalchemy.orm import InstanceEvents, Mapper, Session

from crdtcache.contrib._sqlalchemy.attached_rows import AttachedRows, attached_mappers
from crdtcache.contrib._sqlalchemy.locked_tables import ResultRows
from crdtcache.contrib._sqlalchemy.locks import RowLock
from crdtcache.contrib._sqlalchemy.needed_parts import MERGED
from crdtcache.contrib._sqlalchemy.rereading import was_attached
from crdtcache.contrib._sqlalchemy.statements import effect_of
from crdtcache.contrib._sqlalchemy.watcher import watch_sessions, watcher_of, watchers_of

_starting: Final = threading.RLock()


def rows_of(session: Any) -> AttachedRows:
    """The attached rows of `session`. The first call adds the listeners that would slow other sessions down."""
    watcher = watcher_of(session)
    if watcher.rows is None:
        with _starting:
            _listen_to_results()
        watcher.rows = AttachedRows(session, watcher.progress)
        event.listen(session, "do_orm_execute", _execute)
    return watcher.rows


def listen() -> None:
    """Watch all sessions from now on."""
    event.listen(Session, "detached_to_persistent", _added, raw=True)
    event.listen(Session, "before_flush", _before_flush)
    event.listen(Session, "after_flush", _flushed)
    event.listen(Session, "after_flush_postexec", _after_flush)
    event.listen(Session, "before_commit", _before_commit)
    event.listen(Session, "after_soft_rollback", _after_rollback)
    watch_sessions()


def may_be_firing() -> bool:
    """Whether SQLAlchemy has called the caller, as it calls a listener."""
    modules = (frame.f_globals.get("__name__") for frame, _ in traceback.walk_stack(None))
    return any(str(module).startswith("sqlalchemy.") for module in modules)


@functools.cache
def _listen_to_results() -> None:
    event.listen(Engine, "after_cursor_execute", _after_statement)
    event.listen(Engine, "after_execute", _after_result)
    if hasattr(InstanceEvents, MERGED):
        event.listen(Mapper, MERGED, _merged, raw=True)


def _added(session: Any, state: Any) -> None:
    if was_attached(state):
        rows_of(session).adopt(state)


def _merged(state: Any, _context: object) -> None:
    """Follow the result of `merge(load=False)`. The event does not name the original, so its class must do."""
    if state.mapper in attached_mappers:
        rows_of(state.session).adopt_merged(state)


def _before_flush(session: Any, *_: object) -> None:
    if (rows := watcher_of(session).rows) is not None:
        rows.before_flush()


def _flushed(session: Any, _context: object) -> None:
    if (rows := watcher_of(session).rows) is not None:
        rows.note_flushed_rows()


def _after_flush(session: Any, _context: object) -> None:
    if (rows := watcher_of(session).rows) is not None:
        rows.progress.is_flushing = False
        rows.reread_due()


def _before_commit(session: Any) -> None:
    watcher_of(session).progress.is_committing = not session.in_nested_transaction()


def _after_rollback(session: Any, transaction: Any) -> None:
    if transaction.nested and (rows := watcher_of(session).rows) is not None:
        rows.reread_due()


def _rows_on(connection: Any) -> list[AttachedRows]:
    of_sessions = [watcher.rows for watcher in watchers_of(connection) if watcher.session() is not None]
    return [rows for rows in of_sessions if rows is not None and not rows.is_rereading]


def _after_statement(connection: Any, cursor: Any, sql: str, values: object, context: Any, _many: bool) -> None:
    """Read the rows again before SQLAlchemy compares their versions with those in the result of a lock."""
    for rows in _rows_on(connection):
        effect = effect_of(sql, context)
        acts_as_lock = rows.after_statement(effect)
        # SQLAlchemy still needs the cursor of a write or a sequence, so those are left to `_after_result`.
        rereads_now = rows.can_reread() and _is_query(context)
        result = _fetch_all(cursor, context) if rereads_now else None
        if acts_as_lock:
            rows.progress.note_lock(RowLock(sql, values, result, connection, effect))
        if rereads_now:
            rows.reread_due()


def _fetch_all(cursor: Any, context: Any) -> ResultRows | None:
    """Buffer the result. A streamed query locks a row only when it is fetched, and may block its connection."""
    has_rows = cursor.description is not None or context._is_server_side  # noqa: SLF001
    if not has_rows or isinstance(context.cursor_fetch_strategy, FullyBufferedCursorFetchStrategy):
        return None
    rows = list(cursor.fetchall())
    context.cursor_fetch_strategy = FullyBufferedCursorFetchStrategy(cursor, cursor.description, rows)
    return ResultRows([column[0] for column in cursor.description or ()], rows)


def _after_result(connection: Any, *_: object) -> None:
    for rows in _rows_on(connection):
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
