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
from django.db import connections, router
from django.db.models import Model
from django.db.models.signals import class_prepared

from crdtcache.contrib._django.places import adapter_of, spell
from crdtcache.contrib._shared.internals import loads_of
from crdtcache.errors import ArgumentTypeError, ConfigError
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.loading.transactions.django_hooks import follow_django, transaction_of, wrappers
from crdtcache.loading.transactions.tables import DeclaredTable, DeclaredTables, RowTags
from crdtcache.process.wait import now

_LOADED: Final = "crdtcache_loaded"  # on `Model._state`: the time, names and values of the object's last load or save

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
    _tables.add(table)


class _ModelTable(DeclaredTable):
    def __init__(self, model: Any, tags: RowTags | None, alias: str) -> None:
        super().__init__(model, model._meta.db_table, tags)
        self._alias = alias

    def cache(self) -> LoaderApi | None:
        ours = adapter_of(caches[self._alias])
        return None if ours is None else loads_of(ours._first_use.lazy())

    def names(self) -> Iterable[str]:
        meta = self.model._meta
        links = [field.remote_field for field in meta.many_to_many]
        links += [each for each in meta.related_objects if each.many_to_many] if meta.apps.models_ready else []
        throughs: list[Any] = [link.through for link in links if isinstance(link.through, type)]
        return [each._meta.db_table for each in (self.model, *meta.all_parents, *throughs)]

    def tag_prefix(self) -> str | None:
        return None if settings.CACHES[self._alias].get("KEY_FUNCTION") else spell(caches[self._alias], "")


def _listen() -> None:
    follow_django()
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
    refresh = model.refresh_from_db
    get_state = model.__getstate__

    @functools.wraps(from_db)
    def remembering(kind: Any, database: str, names: Any, values: Any, **options: Any) -> Any:
        row = from_db(kind, database, names, values, **options)
        row._state.crdtcache_loaded = now(), names, values
        return row

    @functools.wraps(refresh)
    def refreshing(row: Any, *args: Any, **kwargs: Any) -> None:
        refresh(row, *args, **kwargs)
        _remember(row, row._state.db, args[1] if len(args) > 1 else kwargs.get("fields"))

    def without_load(row: Any) -> Any:
        state = get_state(row)
        vars(state["_state"]).pop(_LOADED, None)  # a copy from the cache may be of any age
        return state

    vars(remembering)["crdtcache_remembers"] = True
    model.from_db = classmethod(cast("Any", remembering))
    model.refresh_from_db = refreshing
    model.__getstate__ = without_load


def _remember(row: Any, database: str, fields: Any) -> None:
    """Note that the database has the values of these `fields` of an object. None stands for all that it has loaded."""
    loaded_s, values = (now(), {}) if fields is None else _as_loaded(row, database)
    for each in row._meta.concrete_fields:
        if each.attname in vars(row) and (fields is None or each.name in fields or each.attname in fields):
            values[each.attname] = vars(row)[each.attname]
    row._state.crdtcache_loaded = loaded_s, tuple(values), tuple(values.values())


def _as_loaded(row: Any, database: str) -> tuple[float, dict[str, Any]]:
    """When the row of an object was loaded, and its values. Those that can change in place are left out."""
    loaded_s, names, values = getattr(row._state, _LOADED, (0.0, (), ()))
    known = {name: value for name, value in zip(names, values, strict=True) if not isinstance(value, list | dict)}
    is_same_row = all(known.get(key.attname) == getattr(row, key.attname) for key in row._meta.pk_fields)
    return (loaded_s, known) if known and is_same_row and row._state.db == database else (0.0, {})


def _with_values(row: Any, database: str, values: dict[str, Any]) -> Any:
    """Another object for `row`. It reads the fields that `values` lacks from the database, if they are used."""
    other = Model.__new__(type(row))
    vars(other).update(values, _state=type(row._state)())
    other._state.db = database
    other._state.adding = False
    return other


def _former_tags(tables: list[DeclaredTable], row: Any, database: str) -> dict[DeclaredTable, set[str]]:
    """The tags that the row of an object has in the database, for the `tables` that know them."""
    loaded_s, values = _as_loaded(row, database)
    knowing = [table for table in tables if values and table.trusts(row.pk, loaded_s)]
    return {table: table.tags_of(_with_values(row, database, values)) for table in knowing}


def _saving(save_table: Callable[..., bool]) -> Callable[..., bool]:
    """Wrap `Model._save_table`, which writes one table of one object, and returns whether it had a row there."""

    @functools.wraps(save_table)
    def saving(row: Any, *args: Any, **kwargs: Any) -> bool:
        tables = [table for table in _tables.declared if isinstance(row, table.model)]
        if not tables:
            return save_table(row, *args, **kwargs)
        database, fields = args[4:6] or (kwargs["using"], kwargs["update_fields"])
        former = _former_tags(tables, row, database)
        try:
            with _of_one_object.set(lambda table, *_: table in tables):
                had_row = save_table(row, *args, **kwargs)
            _note_save(tables, row, database, fields, former if had_row else None)
        except BaseException:
            for table in tables:
                table.note_write(transaction_of(connections[database]))
            raise
        return had_row

    return saving


def _note_save(
    tables: list[DeclaredTable], row: Any, database: str, fields: Any, former: dict[DeclaredTable, set[str]] | None
) -> None:
    """`fields` are the `update_fields`. `former` is None for a new row."""
    transaction = transaction_of(connections[database])
    saved = row
    if fields and former:
        _remember(row, database, fields)
        saved = _with_values(row, database, _as_loaded(row, database)[1])
    for table in tables:
        if former is None:
            table.note_save(transaction, None, set(), table.tags_of(saved))
        else:
            table.note_save(transaction, row.pk, former.get(table), table.tags_of(saved) if table in former else None)
    if not fields and any(table.tags for table in tables):
        _remember(row, database, None)  # last, so that it counts as later than its own move


def _deleting(delete: Callable[..., object]) -> Callable[..., object]:
    @functools.wraps(delete)
    def deleting(row: Any, using: str | None = None, *args: Any, **kwargs: Any) -> object:
        tables = [table for table in _tables.declared if table.tags and isinstance(row, table.model)]
        if not tables:
            return delete(row, using, *args, **kwargs)
        database = using or router.db_for_write(type(row), instance=row)
        former, key = _former_tags(tables, row, database), row.pk
        own = [row._meta.pk.get_db_prep_value(key, connections[database])] if former else []

        def handles(table: DeclaredTable, sql: str, parameters: Any) -> bool:
            """Take the delete of the row and of its links. A cascade to other rows has other parameters."""
            is_own = table in former and sql.startswith("DELETE") and sql.endswith(" IN (%s)") and [*parameters] == own
            if is_own:
                table.note_save(transaction_of(connections[database]), key, former[table], set())
            return is_own

        with _of_one_object.set(handles):
            return delete(row, database, *args, **kwargs)

    return deleting
