"""Refuses a commit that would pass over a change of an object that came from the cache.

A miss returns the session's own object, but a hit returns a detached copy, whose changes no session saves. The change
itself is allowed, because the caller may only want to show the copy.
"""

import weakref
from typing import Any, Final

from crdtcache.errors import ConfigError
from crdtcache.loading.transactions.tracking import Transaction, still_open
from crdtcache.process import request_hooks, request_scope
from crdtcache.process.event_loops import current_caller
from crdtcache.process.import_hooks import imported

# For each caller, the name of the attribute that it has changed last, and the transactions that were open then. A
# context variable would not reach from a dependency of FastAPI to its endpoint.
_unsaved: Final[weakref.WeakKeyDictionary[object, tuple[str, tuple[Transaction, ...]]]] = weakref.WeakKeyDictionary()


def note_change(state: Any, attribute: str) -> None:
    """Record the change of a copy, which is given by its `InstanceState`."""
    _unsaved[_caller()] = f"{state.class_.__name__}.{attribute}", still_open()


def check_commit(_session: object) -> None:
    """Raises `ConfigError` if the caller has changed a copy. A rollback would have dropped that change anyway."""
    change = _unsaved.pop(_caller(), None) if _unsaved else None
    if change is None:
        return
    name, transactions = change
    if not (transactions and all(each.was_rolled_back for each in transactions)):
        raise ConfigError(
            f"this commit cannot save the change of {name}, because that object is a copy from the cache. Write "
            "obj = attach(session, obj) before you change it, with attach from crdtcache.contrib.sqlalchemy"
        )


def _caller() -> object:
    """What stands for the caller's request or job. A thread serves many, and none may fail for an earlier one."""
    # The teardown of Flask may commit. It comes after the end of the request's scope, but still has its `g`.
    if (flask := imported("flask")) is not None and flask.has_app_context():
        return flask.g._get_current_object()  # noqa: SLF001 - public, by Flask's manual
    if (scope := request_scope.current()) is not None:
        return scope
    if (celery := imported("celery")) is not None and celery.current_task:
        return celery.current_task.request
    return current_caller()


def _forget() -> None:
    if _unsaved:
        _unsaved.pop(_caller(), None)


request_hooks.at_begin.append(_forget)  # the requests of a test may share one `g`
