"""Lets `SELECT ... FOR UPDATE` return the database's values for a row that was attached from the cache.

A query never overwrites what a session has loaded. So a request that attaches a post with its author, and then locks
that author, would compute the new balance from the cached one. To prevent that, the cached attributes are expired
for the time of a locking query. Those that the query has not loaded are put back, so that no further query is needed.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from typing import Any, Final

import sqlalchemy
from sqlalchemy import event
from sqlalchemy.orm import attributes

_ATTACHED: Final = "_crdtcache_attached"  # the attribute of a session that has the states of its attached objects


def reload_when_locked(session: Any, objects: Iterable[object]) -> None:
    """Make the locking queries of `session` overwrite the unchanged attributes of `objects`."""
    if not hasattr(session, _ATTACHED):
        setattr(session, _ATTACHED, weakref.WeakSet())
        event.listen(session, "do_orm_execute", _execute)
    getattr(session, _ATTACHED).update(map(sqlalchemy.inspect, objects))


def _execute(query: Any) -> Any:
    """Run `query` if it locks rows. The result None leaves it to the session."""
    if getattr(query.statement, "_for_update_arg", None) is None or query.is_column_load:
        return None
    session = query.session
    objects = [state.object for state in getattr(session, _ATTACHED) if state.session is session and state.persistent]
    hidden = [(obj, _hide(session, obj)) for obj in objects if obj is not None]
    try:
        return query.invoke_statement(execution_options={"prebuffer_rows": True})
    finally:
        for obj, values in hidden:
            _put_back(obj, values)


def _hide(session: Any, obj: object) -> dict[str, Any]:
    """Expire the unchanged columns and parents of `obj`, except its primary key. Returns their values."""
    state = sqlalchemy.inspect(obj)
    mapper = state.mapper
    names = {each.key for each in mapper.column_attrs if {*each.columns}.isdisjoint(mapper.primary_key)}
    names.update(each.key for each in mapper.relationships if each.direction.name == "MANYTOONE")
    values = {name: state.dict[name] for name in names & state.unmodified if name in state.dict}
    if values:
        session.expire(obj, list(values))
    return values


def _put_back(obj: object, values: dict[str, Any]) -> None:
    """Give `obj` those of its former `values` that the query has not replaced."""
    state = sqlalchemy.inspect(obj)
    mapper, loaded = state.mapper, state.dict
    new_columns = {
        column
        for each in mapper.column_attrs
        if each.key in values and each.key in loaded and not _is_equal(loaded[each.key], values[each.key])
        for column in each.columns
    }
    for name, value in values.items():
        if name in mapper.relationships:
            is_current = name not in loaded and new_columns.isdisjoint(mapper.relationships[name].local_columns)
        else:
            # An equal value is put back too, because the caller may hold a `MutableDict` and change it later.
            is_current = name not in loaded or _is_equal(loaded[name], value)
        if is_current:
            attributes.set_committed_value(obj, name, value)


def _is_equal(one: Any, other: Any) -> bool:
    return (one == other) is True  # the comparison of arrays gives an array
