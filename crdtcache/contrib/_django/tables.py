"""`invalidate_on_commit` for Django. An execute wrapper sees all statements, and tells those of one object apart.

Decision: methods of the declared model are wrapped, and no signals used. A receiver of `pre_save` may run statements of
its own, and one of `post_delete` would make Django load each row of a bulk delete.
"""

# ruff: noqa: SLF001 - `_meta` and `_state` are documented

import functools
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from typing import Any, Final, cast

from django.conf import settings
from django.core.cache import caches
from django.core.signals import setting_changed
from django.db import connections, router
from django.db.models import Model
from django.db.models.signals import class_prepared

from crdtcache.contrib._django.places import adapter_of, spell
from crdtcache.contrib._shared.internals import loads_of
from crdtcache.errors import ArgumentTypeError, ConfigError
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.loading.transactions.django_hooks import follow_django, transaction_of, wrappers
from crdtcache.loading.transactions.tables import DeclaredTable, DeclaredTables, LoadMoments, RowTags, StateTags
from crdtcache.process.fork_hooks import in_children

_LOADED: Final = "crdtcache_loaded"  # on `Model._state`: the `LoadMoments`, names and values of the last load or save
_MUTABLE: Final = (list, dict)

_tables: Final = DeclaredTables()

type _Handler = Callable[[DeclaredTable, str, Any], bool]

#: While one object is saved or deleted, it gets each changed table with the statement and its parameters. It returns
#: whether that write concerns only this object, and is taken care of.
_of_one_object: Final[ContextVar[_Handler | None]] = ContextVar("crdtcache_of_one_object", default=None)


def invalidate_on_commit(model: Any, *, tags: RowTags | None = None, alias: str = "default") -> None:
    """End the cached results and pages that have read the table of `model`, whenever this program changes it.

    Call it in `models.py` or `AppConfig.ready`, so that commands and workers run it too.

    `tags` is for a busy table, as in `tags=lambda row: [f"shop:{row.shop_id}"]`. The save or delete of one object then
    ends only the results with a tag of its old or new state, and those without any tag of their own.
    """
    is_model = isinstance(model, type) and issubclass(model, Model) and model is not Model
    if not is_model or model._meta.abstract:
        raise ArgumentTypeError(f"invalidate_on_commit() got {model!r:.100}, and needs a model class with a table")
    if alias not in settings.CACHES:
        raise ConfigError(f"invalidate_on_commit() got alias={alias!r:.100}, which is not in CACHES")
    table = _ModelTable(model._meta.concrete_model, tags, alias)
    if not _tables.declared:
        _listen()
    if tags is not None and not hasattr(table.model.from_db, "crdtcache_remembers"):
        _remember_loads(table.model)
    _tables.declare([*_tables.declared, table])


class _ModelTable(DeclaredTable):
    def __init__(self, model: Any, tags: RowTags | None, alias: str) -> None:
        super().__init__(model, model._meta.db_table, tags)
        self._alias = alias

    def cache(self) -> LoaderApi | None:
        return _place_of(self._alias)[0]

    def names(self) -> Iterable[str]:
        meta = self.model._meta
        links = [field.remote_field for field in meta.many_to_many]
        links += [each for each in meta.related_objects if each.many_to_many] if meta.apps.models_ready else []
        throughs: list[Any] = [link.through for link in links if isinstance(link.through, type)]
        return [each._meta.db_table for each in (self.model, *meta.all_parents, *throughs)]

    def tag_prefix(self) -> str | None:
        return _place_of(self._alias)[1]


@functools.cache  # Django takes longer to find a backend than the node to invalidate a tag
def _place_of(alias: str) -> tuple[LoaderApi | None, str | None]:
    """The cache of an alias, and its `tag_prefix`."""
    ours = adapter_of(caches[alias])
    prefix = None if settings.CACHES[alias].get("KEY_FUNCTION") else spell(caches[alias], "")
    return None if ours is None else loads_of(ours._first_use.lazy()), prefix


def _listen() -> None:
    follow_django()
    setting_changed.connect(lambda **_: _place_of.cache_clear(), weak=False)
    in_children(_place_of.cache_clear)
    class_prepared.connect(_tables.refresh)
    wrappers.append(_execute)
    Model._save_table = _saving(Model._save_table)
    Model.delete = _deleting(Model.delete)


def _execute(execute: Callable[..., object], sql: object, parameters: Any, many: bool, context: Any) -> object:
    changed = _tables.changed_by(text := str(sql))
    try:
        return execute(sql, parameters, many, context)
    finally:  # without a transaction, a statement that has raised may be committed all the same
        for table in changed:
            handles = _of_one_object.get()
            if handles is None or not handles(table, text, parameters):
                table.note_write(transaction_of(context["connection"]))


def _remember_loads(model: Any) -> None:
    from_db = model.from_db.__func__
    get_state = model.__getstate__
    last_query: tuple[Any, LoadMoments] = None, {}  # all rows of a query share one list of names, and so one moment

    @functools.wraps(from_db)
    def remembering(kind: Any, database: str, names: Any, values: Any, *, fetch_mode: object = None) -> Any:
        nonlocal last_query
        query = last_query
        if query[0] is not names:
            query = last_query = names, _tables.moments()
        if fetch_mode is None:  # a model's own method may lack this argument
            row = from_db(kind, database, names, values)
        else:
            row = from_db(kind, database, names, values, fetch_mode=fetch_mode)
        row._state.crdtcache_loaded = query[1], names, values
        return row

    def without_load(row: Any) -> Any:
        state = get_state(row)
        vars(state["_state"]).pop(_LOADED, None)  # a copy from the cache may be of any age
        return state

    vars(remembering)["crdtcache_remembers"] = True
    model.from_db = classmethod(cast("Any", remembering))
    model.__getstate__ = without_load


def _values_of(row: Any, fields: Any) -> dict[str, Any]:
    """The values that an object has for these `fields`. None stands for all."""
    chosen = [each for each in row._meta.concrete_fields if not fields or each.name in fields or each.attname in fields]
    return {each.attname: vars(row)[each.attname] for each in chosen if each.attname in vars(row)}


def _as_loaded(row: Any, database: str) -> dict[str, Any]:
    """The values with which an object was loaded. Those that can change in place are left out."""
    _, names, values = getattr(row._state, _LOADED, ({}, (), ()))
    known = {name: value for name, value in zip(names, values, strict=True) if not isinstance(value, _MUTABLE)}
    is_same_row = all(known.get(key.attname) == getattr(row, key.attname) for key in row._meta.pk_fields)
    return known if is_same_row and row._state.db == database else {}


def _with_values(row: Any, database: str, values: dict[str, Any]) -> Any:
    """Another object for `row`. It reads the fields that `values` lacks from the database, if they are used."""
    other = Model.__new__(type(row))
    vars(other).update(values, _state=type(row._state)())
    other._state.db = database
    other._state.adding = False
    return other


def _former_tags(table: DeclaredTable, row: Any, database: str) -> set[str] | None:
    """The tags with which an object was loaded. Call it before the write, because they may need a query."""
    values = _as_loaded(row, database)
    return table.tags_of(_with_values(row, database, values)) if values else None


def _if_trusted(table: DeclaredTable, row: Any, tags: StateTags) -> StateTags:
    """The former `tags` of an object that was just written, unless its row has moved since the load."""
    return tags if tags is not None and table.trusts(row.pk, row._state.crdtcache_loaded[0]) else None


def _saving(save_table: Callable[..., bool]) -> Callable[..., bool]:
    """Wrap `Model._save_table`, which writes one table of one object, and returns whether it had a row there."""

    @functools.wraps(save_table)
    def saving(row: Any, *args: Any, **kwargs: Any) -> bool:
        tables = [table for table in _tables.tagged if isinstance(row, table.model)]
        if not tables:
            return save_table(row, *args, **kwargs)
        database, fields = args[4:6] or (kwargs["using"], kwargs["update_fields"])
        former = {table: _former_tags(table, row, database) for table in tables}
        try:
            with _of_one_object.set(lambda table, *_: table in former):
                had_row = save_table(row, *args, **kwargs)
            _note_save(former, row, database, fields, had_row=had_row)
        except BaseException:
            for table in tables:
                table.note_write(transaction_of(connections[database]))
            raise
        return had_row

    return saving


def _note_save(former: dict[DeclaredTable, StateTags], row: Any, database: str, fields: Any, *, had_row: bool) -> None:
    """`fields` are the `update_fields`."""
    transaction = transaction_of(connections[database])
    values = (_as_loaded(row, database) if fields else {}) | _values_of(row, fields)
    saved = _with_values(row, database, values) if fields else row
    for table, tags in former.items():
        old = _if_trusted(table, row, tags) if had_row else set()
        table.note_save(transaction, row.pk if had_row else None, old, None if old is None else table.tags_of(saved))
    # A save of all fields counts as a load after the mark of its own move.
    loaded = getattr(row._state, _LOADED, [{}])[0] if fields else _tables.moments()
    row._state.crdtcache_loaded = loaded, [*values], [*values.values()]


def _deleting(delete: Callable[..., object]) -> Callable[..., object]:
    @functools.wraps(delete)
    def deleting(row: Any, using: str | None = None, *args: Any, **kwargs: Any) -> object:
        tables = [table for table in _tables.tagged if isinstance(row, table.model)]
        if not tables:
            return delete(row, using, *args, **kwargs)
        database = using or router.db_for_write(type(row), instance=row)
        former = {table: _former_tags(table, row, database) for table in tables}
        is_loaded = None not in former.values()
        own = [row._meta.pk.get_db_prep_value(row.pk, connections[database])] if is_loaded else None
        root = (row._meta.concrete_model, *row._meta.all_parents)[-1]
        last = f"DELETE FROM {connections[database].ops.quote_name(root._meta.db_table)} "  # noqa: S608 - it is only compared

        def handles(table: DeclaredTable, sql: str, parameters: Any) -> bool:
            """Take the delete of the row and of its links. A cascade to other rows has other parameters."""
            is_own = table in former and sql.startswith("DELETE") and sql.endswith(" IN (%s)") and [*parameters] == own
            if is_own:
                old = _if_trusted(table, row, former[table])
                key = row.pk if sql.startswith(last) else None  # an earlier mark would look like a foreign move
                table.note_save(transaction_of(connections[database]), key, old, set())
            return is_own

        with _of_one_object.set(handles):
            return delete(row, database, *args, **kwargs)

    return deleting
