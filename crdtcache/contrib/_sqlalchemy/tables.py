"""`invalidate_on_commit` for SQLAlchemy. The dialect shows all statements, and the mapper those of single objects."""

import functools
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

import sqlalchemy
from sqlalchemy import event
from sqlalchemy.engine import Engine
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Mapper, Session, make_transient_to_detached
from sqlalchemy.orm.exc import DetachedInstanceError

from crdtcache import Node
from crdtcache.contrib._shared.internals import loads_of
from crdtcache.errors import ArgumentTypeError
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.loading.transactions.sqlalchemy_hooks import transaction_of
from crdtcache.loading.transactions.tables import DeclaredTable, DeclaredTables, RowTags, StateTags, may_be_loading
from crdtcache.loading.transactions.tracking import Transaction
from crdtcache.process.wait import now
from crdtcache.values.libraries import is_mapped

_FLUSH: Final = "_crdtcache_flush"  # a connection has its mapper and transaction, while a flush writes single objects

_tables: Final = DeclaredTables()


def declare(node: object, model: Any, tags: RowTags | None) -> None:
    """Carry out `invalidate_on_commit`."""
    if not isinstance(node, Node):
        raise ArgumentTypeError(f"invalidate_on_commit(cache, model) needs a node first, and got {node!r:.100}")
    if not (isinstance(model, type) and is_mapped(model)):
        raise ArgumentTypeError(f"invalidate_on_commit() got {model!r:.100}, and needs a mapped class")
    table = _MappedTable(loads_of(node), model, tags)
    if not _tables.declared:
        for name in "do_execute", "do_executemany", "do_execute_no_params":
            event.listen(Engine, name, functools.partial(_execute, name))
        event.listen(Mapper, "after_configured", _tables.refresh)
        Session._identity_lookup = _noting_reads(Session._identity_lookup)  # noqa: SLF001
    _tables.add(table)


class _MappedTable(DeclaredTable):
    def __init__(self, cache: LoaderApi, model: Any, tags: RowTags | None) -> None:
        self._mapper = sqlalchemy.inspect(model)
        super().__init__(model, self._mapper.tables[0].name, tags)
        self._cache = cache
        #: For each object of a running flush, its former tags if they are known, and whether it had changed columns.
        self._flushed: weakref.WeakKeyDictionary[Any, tuple[StateTags, bool]] = weakref.WeakKeyDictionary()
        if tags is not None:
            # A flush writes the objects of the whole hierarchy together.
            listen = functools.partial(event.listen, self._mapper.base_mapper, raw=True, propagate=True)
            listen("load", _note_query)
            listen("refresh", _note_refresh)
            for kind in "insert", "update", "delete":
                listen(f"before_{kind}", self._before)
                listen(f"after_{kind}", functools.partial(self._after, kind))

    def cache(self) -> LoaderApi:
        return self._cache

    def names(self) -> Iterable[str]:
        mappers = self._mapper.self_and_descendants
        links = [each.secondary for mapper in mappers for each in mapper.relationships if each.secondary is not None]
        tables = [*(table for mapper in mappers for table in mapper.tables), *links]
        return [table.name for table in tables if isinstance(table, sqlalchemy.TableClause)]

    def is_written_by_flush(self, context: Any) -> bool:
        """Whether a statement is one of those that a flush runs between `_before` and `_after`."""
        flush = getattr(context.root_connection, _FLUSH, {}).get(self)
        # A listener may run other statements meanwhile. Only those of the flush use the cache of the mapper.
        is_own = context.execution_options.get("compiled_cache") is self._mapper.base_mapper._compiled_cache  # noqa: SLF001
        return flush is not None and flush.is_active and is_own

    def _before(self, _mapper: object, connection: Any, state: Any) -> None:
        self._flushed[state] = self._former_tags(state) if state.has_identity else None, _is_modified(state)
        vars(connection).setdefault(_FLUSH, {})[self] = state.session._transaction  # noqa: SLF001

    def _after(self, kind: str, mapper: Any, connection: Any, state: Any) -> None:
        vars(connection)[_FLUSH].pop(self, None)
        transaction = _open_transaction(connection)
        old, was_modified = self._flushed.pop(state)
        if kind == "delete":
            self.note_save(transaction, state.identity, old, set())
        elif kind == "update":
            if was_modified or _is_modified(state):  # a later listener may have changed it
                self.note_save(transaction, state.identity, old, self._tags_with(state, state.dict))
        elif mapper.identity_key_from_instance(state.object) in state.session.identity_map:
            self.note_write(transaction)  # it replaces a deleted object, which gets no event
        else:
            unset = dict.fromkeys(set(mapper.column_attrs.keys()) - state.expired_attributes)
            self.note_save(transaction, None, set(), self._tags_with(state, unset | state.dict))
            _note_load(state)

    def _former_tags(self, state: Any) -> StateTags:
        former = {}
        for column in state.mapper.column_attrs:
            attribute = state.attrs[column.key]
            # The flush would load an expired object anyway.
            history = attribute.history if column.deferred else attribute.load_history()
            if values := history.non_added():
                former[column.key] = values[0]
        is_known = self.trusts(state.identity, getattr(state, "crdtcache_loaded_s", 0.0))
        return self._tags_with(state, former) if is_known else None

    def _tags_with(self, state: Any, values: dict[str, Any]) -> StateTags:
        """The tags of an object with these `values`. They are unknown if they need a relationship or another value."""
        other = state.manager.new_instance()
        vars(other).update({key: value for key, value in values.items() if key in state.mapper.column_attrs})
        make_transient_to_detached(other)
        with suppress(DetachedInstanceError, InvalidRequestError):
            return self.tags_of(other) if isinstance(other, self.model) else None
        return None


def _is_modified(state: Any) -> bool:
    return bool(state.session.is_modified(state.object, include_collections=False))


def _note_load(state: Any) -> None:
    state.crdtcache_loaded_s = now()


def _note_query(state: Any, context: object) -> None:
    if context is not None:  # `merge` also reports a load, of values that may be of any age
        _note_load(state)


def _note_refresh(state: Any, _context: object, names: Any) -> None:
    """The primary key is read again only if the whole object was expired."""
    if names is None or state.mapper.get_property_by_column(state.mapper.primary_key[0]).key in names:
        _note_load(state)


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
            if not (isinstance(table, _MappedTable) and table.is_written_by_flush(context) and transaction):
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
