"""`invalidate_on_commit` for SQLAlchemy. The dialect shows all statements, and the mapper those of single objects."""

import functools
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Final

import sqlalchemy
from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.orm import NO_VALUE, Mapper, Session
from sqlalchemy.orm.exc import UnmappedInstanceError

from crdtcache import Node
from crdtcache.contrib._shared.internals import Internals, loads_of
from crdtcache.contrib._sqlalchemy.watcher import watcher_of
from crdtcache.errors import ArgumentTypeError
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.loading.transactions.sqlalchemy_hooks import transaction_of
from crdtcache.loading.transactions.tables import (
    DeclaredTable,
    DeclaredTables,
    RowTags,
    StateTags,
    committing,
    may_be_loading,
)
from crdtcache.loading.transactions.tracking import Transaction
from crdtcache.values.libraries import is_mapped

_FLUSH: Final = "_crdtcache_flush"  # a connection has the transaction of a flush while that writes single objects
_LOADED: Final = "_crdtcache_loaded"  # a state has its `LoadMoments`; if it has none, those of its session count

_tables: Final = DeclaredTables()
#: For each object of a running flush, its former values, and whether it had changed columns.
_flushed: Final[weakref.WeakKeyDictionary[Any, tuple[dict[str, Any], bool]]] = weakref.WeakKeyDictionary()


def declare(node: object, model: Any, tags: RowTags | None) -> None:
    if not isinstance(node, Node):
        raise ArgumentTypeError(f"invalidate_on_commit(cache, model) needs a node first, and got {node!r:.100}")
    if not (isinstance(model, type) and is_mapped(model)):
        raise ArgumentTypeError(f"invalidate_on_commit() got {model!r:.100}, and needs a mapped class")
    table = _MappedTable(node, model, tags)
    if not _tables.declared:
        for name in "do_execute", "do_executemany", "do_execute_no_params":
            event.listen(Engine, name, functools.partial(_execute, name))
        event.listen(Mapper, "after_configured", _tables.refresh)
        event.listen(Session, "after_transaction_create", _note_beginning)
        event.listen(Session, "before_commit", _note_commit)
        event.listen(Session, "detached_to_persistent", lambda _, state: setattr(state, _LOADED, {}), raw=True)
        Session._identity_lookup = _noting_reads(Session._identity_lookup)  # noqa: SLF001
    hierarchy = sqlalchemy.inspect(model).base_mapper  # a flush writes all its objects together
    if tags is not None and not event.contains(hierarchy, "refresh", _note_refresh):
        listen = functools.partial(event.listen, hierarchy, raw=True, propagate=True)
        listen("refresh", _note_refresh)
        for kind in "insert", "update", "delete":
            listen(f"before_{kind}", _before)
            listen(f"after_{kind}", functools.partial(_after, kind))
    _tables.declare([*(each for each in _tables.declared if each.cache() is not None), table])


class _MappedTable(DeclaredTable):
    """It ends with a node that has no peers, so that the tests of a program can each declare one."""

    def __init__(self, node: Node[Any, Any], model: Any, tags: RowTags | None) -> None:
        self._mapper = sqlalchemy.inspect(model)
        super().__init__(model, self._mapper.tables[0].name, tags)
        self._cache = weakref.ref(loads_of(node))
        #: A job that only writes to the database may keep no reference to its node, which starts at the first write.
        self._kept = node if Internals(node).settings.peers else None

    def cache(self) -> LoaderApi | None:
        return self._cache()

    def names(self) -> Iterable[str]:
        mappers = self._mapper.self_and_descendants
        links = [each.secondary for mapper in mappers for each in mapper.relationships if each.secondary is not None]
        tables = [*(table for mapper in mappers for table in mapper.tables), *links]
        return [table.name for table in tables if isinstance(table, sqlalchemy.TableClause)]


def _is_written_by_flush(table: DeclaredTable, context: Any) -> bool:
    """Whether a statement is one of those that a flush runs between `_before` and `_after`."""
    hierarchy = table.model.__mapper__.base_mapper
    flush = getattr(context.root_connection, _FLUSH, {}).get(hierarchy)
    # A listener may run other statements meanwhile. Only those of the flush use the cache of the mapper.
    is_own = context.execution_options.get("compiled_cache") is hierarchy._compiled_cache  # noqa: SLF001
    return table.tags is not None and flush is not None and flush.is_active and is_own


def _before(mapper: Any, connection: Any, state: Any) -> None:
    columns = mapper.column_attrs
    for name in [*state.expired_attributes] if state.has_identity else ():
        if name in columns and not columns[name].deferred:
            getattr(state.object, name)  # the flush would load an expired object anyway
    _flushed[state] = _columns_among(state.dict | state.committed_state, mapper), _is_modified(state)
    vars(connection).setdefault(_FLUSH, {})[mapper.base_mapper] = state.session._transaction  # noqa: SLF001


def _after(kind: str, mapper: Any, connection: Any, state: Any) -> None:
    vars(connection)[_FLUSH].pop(mapper.base_mapper, None)
    former, was_modified = _flushed.pop(state)
    if kind == "update" and not (was_modified or _is_modified(state)):  # a later listener may have changed it
        return
    transaction = _open_transaction(connection)
    values = _columns_among(state.dict, mapper)
    loaded = getattr(state, _LOADED, getattr(state.session, _LOADED, {}))
    for table in _tables.tagged:
        if table.model.__mapper__.base_mapper is not mapper.base_mapper:
            continue
        if kind != "insert":
            old = _tags_with(table, mapper, former) if table.trusts(state.identity, loaded) else None
            new = _tags_with(table, mapper, values) if kind == "update" else set()
            table.note_save(transaction, state.identity, old, new)
        elif mapper.identity_key_from_instance(state.object) in state.session.identity_map:
            table.note_write(transaction)  # it replaces a deleted object, which gets no event
        else:
            unset = dict.fromkeys(set(mapper.column_attrs.keys()) - state.expired_attributes)
            table.note_save(transaction, None, set(), _tags_with(table, mapper, unset | values))
    if kind == "insert":
        setattr(state, _LOADED, _tables.moments())


def _columns_among(values: dict[str, Any], mapper: Any) -> dict[str, Any]:
    """Those of `values` that are the known values of columns."""
    names = mapper.column_attrs.keys()
    return {name: values[name] for name in names if values.get(name, NO_VALUE) is not NO_VALUE}


def _is_modified(state: Any) -> bool:
    changed = filter(state.mapper.column_attrs.__contains__, state.committed_state)
    return any(state.committed_state[name] is not state.dict.get(name) for name in changed)


def _tags_with(table: DeclaredTable, mapper: Any, values: dict[str, Any]) -> StateTags:
    """The tags of an object with these `values`. They are unknown if they need a relationship or another value."""
    other = object.__new__(mapper.class_)  # it has no state, so it can load nothing
    vars(other).update(values)
    try:
        return table.tags_of(other) if isinstance(other, table.model) else None
    except UnmappedInstanceError, AttributeError:
        return None


def _note_beginning(session: Any, transaction: Any) -> None:
    """Note a moment before the loads of all values that `session` has. That saves an event for each row."""
    has_no_values = session.expire_on_commit or not session.identity_map
    if transaction.parent is None and has_no_values and _tables.tagged:
        setattr(session, _LOADED, _tables.moments())


def _note_commit(session: Any) -> None:
    transaction = watcher_of(session).transaction
    if transaction is not None and not (transaction.outer or session.in_nested_transaction()):
        committing.add(transaction)


def _note_refresh(state: Any, _context: object, names: Any) -> None:
    """The primary key is read again only if the whole object was expired."""
    if names is None or state.mapper.get_property_by_column(state.mapper.primary_key[0]).key in names:
        setattr(state, _LOADED, _tables.moments())


def _open_transaction(connection: Any) -> Transaction | None:
    transaction = transaction_of(connection)
    return None if transaction is None or transaction.autocommits else transaction


def _execute(method: str, cursor: object, sql: str, *details: Any) -> bool:
    """See a statement before it runs. Returns whether it has been run here.

    That is so for a write that commits by itself, which needs its invalidation afterwards. The event after a statement
    belongs to the engine, and a listener there would slow each connection.
    """
    context = details[-1]
    changed = _tables.changed_by(sql)
    if not changed or context is None:
        return False
    transaction = _open_transaction(context.root_connection)
    try:
        if transaction is None:
            getattr(context.dialect, method)(cursor, sql, *details)
    finally:  # a statement that has raised may be committed all the same
        for table in changed:
            if transaction is None or not _is_written_by_flush(table, context):
                table.note_write(transaction)
    return transaction is None


def _noting_reads(lookup: Callable[..., object]) -> Callable[..., object]:
    """Wrap the method by which `Session.get` and a lazy load find an object of the session, without a statement."""

    @functools.wraps(lookup)
    def noting(*args: Any, **kwargs: Any) -> object:
        found = lookup(*args, **kwargs)
        if may_be_loading() and is_mapped(type(found)):
            state = sqlalchemy.inspect(found)
            loaded = [each.mapper for each in state.mapper.relationships if each.key in state.dict]
            names = [table.name for mapper in (state.mapper, *loaded) for table in mapper.tables]
            _tables.changed_by(f"SELECT {', '.join(names)}")
        return found

    return noting
