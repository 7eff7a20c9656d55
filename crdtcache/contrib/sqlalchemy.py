"""Lets cached functions, `writes` and `invalidates` follow the transactions of SQLAlchemy's sessions.

    from crdtcache.contrib.sqlalchemy import follow_sessions
    follow_sessions()

This holds for all sessions of the process, `AsyncSession` and SQLModel's included, and for all nodes. A caller works in
the transaction of a session if it has used the session or changed one of its objects in this thread or task, or if it
passes the session, or one of its objects, to the decorated function. For a `Connection` without a session, use
`with cache.deferred():`.

A hit returns a copy that is in no session. `attach` puts it into one.
"""

from __future__ import annotations

import functools
import re
import sys
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Final, TypeVar, cast

try:
    import sqlalchemy
    from sqlalchemy import event
    from sqlalchemy.engine import Engine
    from sqlalchemy.orm import Session, mapperlib, object_session
except ImportError as error:
    raise ImportError(f"crdtcache.contrib.sqlalchemy needs SQLAlchemy ({error}): pip install sqlalchemy") from error

from crdtcache.context_variables import assigned
from crdtcache.contrib._sqlalchemy import events
from crdtcache.contrib._sqlalchemy.attaching import attached, begins_with_rows
from crdtcache.errors import ConfigError
from crdtcache.loading.transactions import changed_copies
from crdtcache.loading.transactions.tracking import Transaction, entered, finders, warn_of_sessions
from crdtcache.values.libraries import is_mapped

__all__ = ["attach", "follow_sessions"]

T = TypeVar("T")

_NAME: Final = "_crdtcache_transaction"
_HAS_COMMITTED: Final = "_crdtcache_has_committed"  # whether the last transaction of a session has committed
# The module, class and method by which each client of tests sends a request.
_TEST_CLIENTS: Final = (("starlette.testclient", "TestClient", "send"), ("werkzeug.test", "Client", "open"))
_by_connection: Final[weakref.WeakKeyDictionary[Any, Transaction]] = weakref.WeakKeyDictionary()

events.listen()


class _OfSession(Transaction):
    """The outermost transaction of a session. It does not keep alive a session that was dropped without `close`."""

    def __init__(self, session: Any) -> None:
        super().__init__(follows_commit=getattr(session, _HAS_COMMITTED, False))
        self._session = weakref.ref(session)
        self._progress = events.rows_of(session).progress
        self.committed = False
        self.connections: list[Any] = []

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
        return not is_untouched and begins_with_rows(value)


def follow_sessions() -> None:
    """Follow the transactions that sessions begin from now on. A second call changes nothing."""
    # Earlier releases run an `AsyncSession` in a copy of the caller's context, which hides its transaction.
    if [int(number) for number in re.findall(r"\d+", sqlalchemy.__version__)] < [1, 4, 36]:
        raise ConfigError(f"follow_sessions() needs SQLAlchemy 1.4.36 or later, and this is {sqlalchemy.__version__}")
    if _in_arguments in finders:
        return
    finders[finders.index(warn_of_sessions)] = _in_arguments
    event.listen(Session, "after_transaction_create", _created)
    event.listen(Session, "after_begin", _connected)
    event.listen(Session, "after_attach", _attached)
    event.listen(Session, "after_commit", _committed)
    event.listen(Session, "after_transaction_end", _ended)
    event.listen(Engine, "handle_error", _failed)
    event.listen(object, "attribute_instrument", lambda _kind, _name, attribute: _watch(attribute), propagate=True)
    for registry in mapperlib._all_registries():  # noqa: SLF001 - SQLAlchemy has no public list of its mappers
        for mapper in registry.mappers:
            for attribute in mapper.class_manager.values() if mapper.configured else ():
                _watch(attribute)
    Session.delete = _deleting(Session.delete)
    Session.connection = _ending_reload(Session.connection)


def attach(session: Any, obj: T) -> T:
    """Return the object of `session` for the row of `obj`, which has come from the cache.

        user = attach(session, load_user(session, user_id))

    If the session has the row, the result is the session's object, unchanged. Otherwise it is a new object in the
    session, with the cached values. The same holds for each related object that was cached with `obj`. A row whose
    delete the session has flushed gives None.

    A transaction that only reads makes no query for these rows. They are read again after its first write, and after
    each lock.

    `session` is a `Session`, an `AsyncSession` or a scoped session. The call is never awaited. `obj` may also be None,
    a `Row`, or a list, tuple, set or dict of objects. It stays as it is, so go on with the result.

    Raises `ConfigError`, and attaches nothing, if an object was changed before the call or has never been saved.
    """
    return cast("T", attached(session, obj))


def _watch(attribute: Any) -> None:
    """Make a change of this ORM attribute join the caller to the object's transaction, before any statement runs."""
    for kind in ("set", "append", "remove", "modified"):
        event.listen(attribute, kind, functools.partial(_changed, attribute.key), raw=True)


def _deleting(method: Callable[..., None]) -> Callable[..., None]:
    """Wrap `Session.delete`, so that it follows no cached collection, and its caller counts as inside the transaction.

    A wrapper is needed because SQLAlchemy fires no event for this method until the session is flushed.
    """

    @functools.wraps(method)
    def deleting(session: Any, instance: object) -> None:
        if is_mapped(type(instance)):
            events.rows_of(session).before_delete(sqlalchemy.inspect(instance))
        method(session, instance)
        _enter(session)

    return deleting


def _ending_reload(method: Callable[..., object]) -> Callable[..., object]:
    """Wrap `Session.connection`. Its caller may write through the driver, as for COPY, and no event would show that."""

    @functools.wraps(method)
    def ending_reload(session: Any, *args: Any, **kwargs: Any) -> object:
        connection = method(session, *args, **kwargs)
        if (transaction := _of(session)) is not None:
            transaction.may_be_reload = False
        return connection

    return ending_reload


def _attached(session: Any, obj: object) -> None:
    changed_copies.note_attached(sqlalchemy.inspect(obj))
    _enter(session)


def _changed(attribute: str, state: Any, *_: object) -> None:
    changed_copies.note_change(state, attribute)
    if state.session_id is not None:
        _enter(state.session)


def _of(session: Any) -> _OfSession | None:
    return getattr(session, _NAME, None)


def _enter(session: Any) -> None:
    if (transaction := _of(session)) is not None:
        transaction.enter()


def _in_arguments(arguments: Iterable[Any]) -> None:
    """Find open transactions through the arguments of a call.

    A session from a FastAPI dependency begins in another context, so the endpoint's context does not show it.
    """
    for argument in arguments:
        kind = type(argument)
        if is_mapped(kind):
            _enter(object_session(argument))
        elif issubclass(kind, Session):
            _enter(argument)
        elif hasattr(kind, "sync_session_class"):
            _enter(argument.sync_session)


def _created(session: Any, created: Any) -> None:
    if created.parent is None:
        setattr(session, _NAME, _OfSession(session))
        for module, name, method in _TEST_CLIENTS:
            if (client := getattr(sys.modules.get(module), name, None)) is not None:
                _separate_requests(client, method)
    _enter(session)


@functools.cache
def _separate_requests(client: type, method: str) -> None:
    """Let the requests of a test begin outside its sessions, as those of a server do. They get the test's context."""
    send = getattr(client, method)

    @functools.wraps(send)
    def separated(*args: Any, **kwargs: Any) -> Any:
        with assigned(entered, tuple(each for each in entered.get() if not isinstance(each, _OfSession))):
            return send(*args, **kwargs)

    setattr(client, method, separated)


def _connected(session: Any, _transaction: Any, connection: Any) -> None:
    transaction = _of(session)
    if transaction is None or connection in (each() for each, _ in transaction.connections):
        return

    def note(_connection: Any, _cursor: Any, statement: str, *_: object) -> None:
        transaction.note(statement)

    event.listen(connection, "before_cursor_execute", note)
    transaction.connections.append((weakref.ref(connection), note))
    _by_connection[connection] = transaction


def _failed(context: Any) -> None:
    """Note a failed statement, so that no write-through is stored at the commit.

    PostgreSQL answers that COMMIT by rolling back, without an error.
    """
    if context.connection is not None and (transaction := _by_connection.get(context.connection)) is not None:
        transaction.intact = False


def _committed(session: Any) -> None:
    transaction = _of(session)
    if transaction is not None and not session.in_nested_transaction():
        transaction.committed = True
        changed_copies.note_commit()


def _ended(session: Any, ended: Any) -> None:
    transaction = _of(session)
    if transaction is None or ended.parent is not None:
        return
    setattr(session, _NAME, None)
    setattr(session, _HAS_COMMITTED, transaction.committed)
    for connection, note in transaction.connections:
        if connection() is not None:
            event.remove(connection(), "before_cursor_execute", note)
    transaction.end(committed=transaction.committed)
