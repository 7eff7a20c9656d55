"""Puts objects from the cache into a session, without touching the rows that the session has.

`Session.merge` copies the cached columns over those of the session, also through relationships. A row that was just
locked or changed then gets its old values back. Here the session's object always wins, and only absent rows are added.

Decision: the session gets new objects, and the given ones stay as they are. They may belong to another session, or be
attached to two.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Any, Final

import sqlalchemy
from sqlalchemy.engine import Row, result_tuple
from sqlalchemy.orm import Session, attributes

from crdtcache.contrib._sqlalchemy import locks
from crdtcache.errors import ArgumentTypeError, ConfigError
from crdtcache.values.libraries import is_mapped
from crdtcache.values.libraries.sqlalchemy_rows import has_changes, members_of, without_relationships

_CONTAINERS: Final = (list, set, frozenset, tuple, dict, Row)


def attached(session: Any, given: Any) -> Any:
    """`given`, with the objects of `session` in place of its mapped objects."""
    if not (given is None or is_mapped(type(given)) or isinstance(given, _CONTAINERS)):
        raise ArgumentTypeError(
            f"attach() got a {type(given).__name__}: it takes a mapped object, None, or a list, tuple, set or dict"
        )
    graph = _AttachedGraph(_plain_session(session))
    result = graph.replaced(given)
    graph.finish()
    return result


def _plain_session(given: Any) -> Any:
    """The `Session` behind an `AsyncSession`, or behind a scoped session of either kind."""
    session = given.registry() if hasattr(given, "session_factory") else given
    session = getattr(session, "sync_session", session)
    if not isinstance(session, Session):
        raise ArgumentTypeError(f"attach(session, obj) needs a session first, and got a {type(given).__name__}")
    return session


class _AttachedGraph:
    """Finds the objects for one call of `attach`. The session is unchanged until all objects have been checked."""

    def __init__(self, session: Any) -> None:
        self._session = session
        #: By identity, the rows that are not in the session's identity map. None stands for a deleted row.
        self._rows = _deleted_rows(session) | _pending_rows(session)
        #: The state of each given object whose row the session lacks, and the new object for that row.
        self._new: list[tuple[Any, object]] = []
        self._to_delete = session.deleted

    def replaced(self, given: Any) -> Any:
        """`given` with the session's objects. A list, set or dict leaves out the rows that the session has deleted."""
        if is_mapped(type(given)):
            return self._object_for(given)
        if isinstance(given, dict):
            return {key: self.replaced(each) for key, each in given.items() if not self._is_gone(each)}
        if isinstance(given, Row):
            return result_tuple(given._fields)([*map(self.replaced, given)])
        if isinstance(given, tuple):
            return getattr(given, "_make", tuple)(map(self.replaced, given))
        for kind in (list, set, frozenset):
            if isinstance(given, kind):
                return kind(self.replaced(each) for each in given if not self._is_gone(each))
        return given

    def _is_gone(self, given: object) -> bool:
        return is_mapped(type(given)) and self._object_for(given) is None

    def _object_for(self, given: object) -> Any:
        """The session's object for the row of `given`, or a new one. None if the session has flushed its delete."""
        state = sqlalchemy.inspect(given)
        if given in self._session:
            return given
        _check(state)
        if (present := self._session.identity_map.get(state.key)) is not None:
            return present
        if state.key not in self._rows:
            self._rows[state.key] = new = without_relationships(given)
            self._new.append((state, new))
        return self._rows[state.key]

    def finish(self) -> None:
        """Add the new objects to the session, with those that they refer to."""
        # `_related` appends to `_new`, so this loop reaches the related objects too.
        links = [
            (new, relationship.key, self._related(state, relationship))
            for state, new in self._new
            for relationship in state.mapper.relationships
            if relationship.key in state.dict
        ]
        objects = [new for _, new in self._new]
        # The objects are added before they are linked. Otherwise `add` would cascade to the session's own.
        self._session.add_all(objects)
        with self._session.no_autoflush:  # a collection may read an expired attribute of its members
            for new, name, related in links:
                attributes.set_committed_value(new, name, related)
        locks.reload_when_locked(self._session, objects)

    def _related(self, state: Any, relationship: Any) -> Any:
        """What `relationship` of the given object holds, as objects of the session."""
        value = state.dict[relationship.key]
        if relationship.uselist:
            return self._members(relationship, members_of(value))
        if value is not None and relationship.direction.name == "MANYTOONE":
            return self._object_for(value)
        return next(iter(self._members(relationship, [] if value is None else [value])), None)

    def _members(self, relationship: Any, cached: Iterable[object]) -> list[object]:
        """Leave out what the session has deleted or moved elsewhere. A delete of the parent would cascade to it."""
        pairs = [(given, self._object_for(given)) for given in cached]
        present = [(given, own) for given, own in pairs if own is not None and own not in self._to_delete]
        return [own for given, own in present if not _has_moved(relationship, given, own)]


def _check(state: Any) -> None:
    name = state.class_.__name__
    if state.key is None:
        raise ConfigError(f"attach() got a {name} that has no row in the database: use session.add() for a new object")
    if has_changes(state):
        raise ConfigError(
            f"attach() got a {name} that was changed outside this session: write obj = attach(session, obj) first, "
            "and then change the result"
        )


def _has_moved(relationship: Any, given: object, own: object) -> bool:
    """Whether the session's object `own` has another parent than `given`, the cached object for its row."""
    cached, state = sqlalchemy.inspect(given), sqlalchemy.inspect(own)
    if state.session is None or relationship.direction.name != "ONETOMANY":
        return False
    foreign_keys = relationship.remote_side
    for column in state.mapper.column_attrs:
        is_comparable = column.key in state.dict and column.key in cached.dict
        is_foreign_key = not foreign_keys.isdisjoint(column.columns)
        if is_foreign_key and is_comparable and state.dict[column.key] != cached.dict[column.key]:
            return True
    # Until the flush, a new parent shows only in the relationship.
    to_parent = [each for each in state.mapper.relationships if not foreign_keys.isdisjoint(each.local_columns)]
    return not state.pending and any(state.attrs[each.key].history.added for each in to_parent)


def _pending_rows(session: Any) -> dict[Hashable, object]:
    """The objects that were added to `session` and are not flushed yet."""
    return {sqlalchemy.inspect(obj).mapper.identity_key_from_instance(obj): obj for obj in session.new}


def _deleted_rows(session: Any) -> dict[Hashable, object]:
    """None for each row whose delete the open transaction of `session` has flushed."""
    rows: dict[Hashable, object] = {}
    transaction = session.get_nested_transaction() or session.get_transaction()
    while transaction is not None:
        rows.update(dict.fromkeys(state.key for state in transaction._deleted))  # noqa: SLF001 - no public list has them
        transaction = transaction.parent
    return rows
