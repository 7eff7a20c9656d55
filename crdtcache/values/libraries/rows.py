"""The results of SQLAlchemy: rows, their mappings, and objects of mapped classes, SQLModel's included.

An object comes back detached, with the columns and relationships that were loaded. Related objects refer to each other
in circles, so an object is stored as a list of all objects that it reaches, and a relationship as positions in it.

Decision: no query is made to encode an object. One that is expired, or that has changes which are not flushed, is
refused. Its copy would raise at the first use, or show values that the database never had.
"""

from __future__ import annotations

import enum
import functools
import weakref
from collections.abc import Callable
from typing import Any, Final

from crdtcache.errors import EncodeError
from crdtcache.values.libraries.encoding import Encoding, class_named, exactly, is_mapped, loaded, name_of

__all__ = ["ENCODINGS"]

_written: Final[weakref.WeakValueDictionary[str, type]] = weakref.WeakValueDictionary()  # local classes, too


@functools.lru_cache(maxsize=256)
def _row_maker(names: tuple[str | None, ...]) -> Callable[[list[object]], Any]:
    maker: Callable[[list[object]], Any] = loaded("sqlalchemy.engine").result_tuple(names)
    return maker


def _write_row(row: Any) -> object:
    """For a `Row` and for a `RowMapping`. Their public attributes leave out columns without a unique name."""
    names = [None if name is None else str.__str__(name) for name in row._parent.keys]  # noqa: SLF001
    return [names, list(row._data)]  # noqa: SLF001


def _read_row(written: list[Any]) -> Any:
    names, values = written
    if len(names) != len(values):
        raise EncodeError(f"a row of {len(names)} names and {len(values)} values")
    return _row_maker(tuple(names))(values)


def _write_object(root: object) -> object:
    objects, positions = [root], {id(root): 0}

    def position(obj: object) -> int:
        if id(obj) not in positions:
            positions[id(obj)] = len(objects)
            objects.append(obj)
        return positions[id(obj)]

    return [_take_apart(obj, position) for obj in objects]  # the list grows meanwhile


def _take_apart(obj: object, position: Callable[[object], int]) -> list[object]:
    """Class, whether it has a row, attributes, columns that are not loaded, relationships, and pydantic's state."""
    state = loaded("sqlalchemy").inspect(obj)
    mapper, kind = state.mapper, type(obj)
    _check_clean(state)
    _written[name_of(kind)] = kind
    columns = mapper.column_attrs
    values: dict[str, object] = {}
    related: dict[str, object] = {}
    for name, value in list(state.dict.items()):
        if name in columns:
            values[name] = value.name if _enum_of(columns[name]) and isinstance(value, enum.Enum) else _plain(value)
        elif name in mapper.relationships:
            if mapper.relationships[name].uselist:
                related[name] = [position(each) for each in (value.values() if isinstance(value, dict) else value)]
            else:
                related[name] = None if value is None else position(value)
        elif not name.startswith(("_sa_", "_AssociationProxy_")) and name not in mapper.composites:
            values[name] = value
    unloaded = [column.key for column in columns if column.key not in values]
    model = [getattr(obj, name, None) for name in _OF_PYDANTIC] if hasattr(kind, "__pydantic_fields__") else []
    return [name_of(kind), state.has_identity, values, unloaded, related, model]


_OF_PYDANTIC: Final = ("__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")


def _check_clean(state: Any) -> None:
    name, columns = state.class_.__name__, state.mapper.column_attrs
    expired = [key for key in state.expired_attributes if key in columns and key not in state.dict]
    if state.expired or (state.session is not None and any(not columns[key].deferred for key in expired)):
        raise EncodeError(
            f"a {name} is expired, as after a commit: call session.refresh() on it, or set expire_on_commit=False"
        )
    changed = state.has_identity and any(state.attrs[key].history.has_changes() for key in state.committed_state)
    if state.pending or changed:
        raise EncodeError(f"a {name} has changes that the database has not seen: call session.flush() first")


def _enum_of(column: Any) -> Any:
    return getattr(column.columns[0].type, "enum_class", None)


def _plain(value: object) -> object:
    """A `MutableDict`, `MutableList` or `MutableSet` as the container that it extends. Loading wraps it again."""
    if type(value).__module__ == "sqlalchemy.ext.mutable":
        return next(base(value) for base in (dict, list, set) if isinstance(value, base))
    return value


def _read_object(written: list[list[Any]]) -> object:
    objects = [_new_object(name, values, unloaded, model) for name, _, values, unloaded, _, model in written]
    orm, inspect = loaded("sqlalchemy.orm"), loaded("sqlalchemy").inspect
    for obj, (_, has_row, _, _, related, _) in zip(objects, written, strict=True):
        state = inspect(obj)
        for name, at in related.items():
            if name in state.mapper.relationships:
                value = [objects[each] for each in at] if isinstance(at, list) else None if at is None else objects[at]
                orm.attributes.set_committed_value(obj, name, value)
        if has_row:
            orm.make_transient_to_detached(obj)
    for state in map(inspect, objects):
        state.manager.dispatch.load(
            state, None
        )  # as `Session.merge(load=False)` does: for `reconstructor` and `Mutable`
    return objects[0]


def _new_object(name: str, values: dict[str, Any], unloaded: list[str], model: list[object]) -> object:
    kind = class_named(name) or _written.get(name)
    if kind is None or not is_mapped(kind):
        raise EncodeError(f"this process has not imported the mapped class {name}")
    mapper = loaded("sqlalchemy").inspect(kind)
    for column in mapper.column_attrs:  # this configures the mappers, as a first query does
        if column.key not in values and column.key not in unloaded:
            raise EncodeError(f"the stored {kind.__name__} has no column {column.key!r}")
        if (members := _enum_of(column)) and values.get(column.key) is not None:
            values[column.key] = members.__members__.get(values[column.key], values[column.key])
    obj = mapper.class_manager.new_instance()
    vars(obj).update(values)
    for attribute, value in zip(_OF_PYDANTIC, model, strict=False):
        object.__setattr__(obj, attribute, value)
    return obj


ENCODINGS: Final = {
    "sqlalchemy.Row": Encoding(exactly("sqlalchemy.engine", "Row"), _write_row, _read_row),
    "sqlalchemy.RowMapping": Encoding(
        exactly("sqlalchemy.engine", "RowMapping"),
        _write_row,
        lambda written: _read_row(written)._mapping,  # noqa: SLF001 - public, like `_fields` of a named tuple
    ),
    "sqlalchemy.object": Encoding(is_mapped, _write_object, _read_object),
}
