"""Warns when a commit passes over a change to an object of SQLAlchemy that came from the cache.

A miss returns the session's own object, but a hit returns a detached copy, whose changes no session saves.
`contrib.sqlalchemy` reports the events, each with the `InstanceState` of its object.
"""

import functools
import weakref
from typing import Any, Final

from crdtcache.loading.transactions.tracking import log, owner
from crdtcache.values.libraries.sqlalchemy_rows import IS_COPY

_MOST_ROWS: Final = 100  # of one caller, which may never commit

# For each task or thread, the changed attributes by the identity of their row. A context variable would not reach from
# a dependency of FastAPI to its endpoint.
_unsaved: Final[weakref.WeakKeyDictionary[object, dict[Any, set[str]]]] = weakref.WeakKeyDictionary()


def note_change(state: Any, attribute: str) -> None:
    """Record a change of a copy. The same change inside a session, as `merge` makes it, saves that one."""
    if state.session_id is not None:
        _of_caller().get(state.key, set()).discard(attribute)
    elif state.key is not None and IS_COPY in state.info:
        rows = _unsaved.setdefault(owner(), {})
        if len(rows) < _MOST_ROWS:
            rows.setdefault(state.key, set()).add(attribute)


def note_attached(state: Any) -> None:
    """Record that an object has joined a session, with its changes."""
    if (rows := _of_caller()) and IS_COPY in state.info:
        rows.pop(state.key, None)


def note_commit() -> None:
    """Warn of the caller's changes that no session has seen."""
    if not _unsaved:
        return
    for (kind, *_), attributes in _unsaved.pop(owner(), {}).items():
        for attribute in sorted(attributes):
            _warn(kind.__name__, attribute)


def _of_caller() -> dict[Any, set[str]]:
    return _unsaved.get(owner(), {}) if _unsaved else {}


@functools.cache
def _warn(kind: str, attribute: str) -> None:
    log.warning(
        "a commit has not saved a change of %s.%s, because that object came from the cache and is in no session: "
        "write obj = attach(session, obj) before you change it, with attach from crdtcache.contrib.sqlalchemy "
        "(logged once)",
        kind,
        attribute,
    )
