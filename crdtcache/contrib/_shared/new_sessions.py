"""Tells whether a session is saved by the request that began it, which shows no returning user.

Django saves a session twice if a view calls `create()` or logs a user in. If that counted as a use, the sessions of
crawlers would displace those of idle users (`core.table.sessions`).
"""

from contextvars import ContextVar
from typing import Final, NamedTuple

from crdtcache.process import request_scope
from crdtcache.process.request_scope import RequestScope


class _NewSession(NamedTuple):
    key: str
    request: RequestScope | None


_latest: Final[ContextVar[_NewSession | None]] = ContextVar("new session", default=None)


def note_new(key: str) -> None:
    """Remember that the caller has begun the session `key`."""
    _latest.set(_NewSession(key, request_scope.current()))


def is_new(key: str) -> bool:
    """Whether the caller's request has begun the session `key`."""
    return _latest.get() == (key, request_scope.current())


def is_saved_by_its_first_request(key: str) -> bool:
    """`is_new`, for a session that the caller has just saved. Outside a request, only one save counts."""
    if not is_new(key):
        return False
    if request_scope.current() is None:
        _latest.set(None)
    return True
