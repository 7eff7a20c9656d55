"""Makes a log-out win over the requests of its region that save the same session, with each of Django's engines.

An engine saves in two calls: `get` checks that the session still exists, and `set` writes it. Two races undo a log-out:

- The delete arrives between the two calls. So a `set` of the session that the caller has just found is conditional.
- The delete is still on its way, and the later `set` wins. That write arrives before its process confirms the delete.
  So the log-out deletes again after each confirmation, until it finds nothing.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final

from crdtcache.context_variables import assign
from crdtcache.contrib.django_settings import is_session
from crdtcache.contrib.request_writes import wait_at_once
from crdtcache.process.wait import now

#: The most repeats of a log-out's delete; one is usual. A program that keeps creating the key must not hang it.
_MOST_REPEATS: Final = 32
_SAVE_S: Final = 5.0  # a `set` that comes later after its `get` is not the second half of a save

_found: ContextVar[tuple[object, str, float] | None] = ContextVar("found session", default=None)


def note_lookup(cache: object, key: str, *, found: bool) -> None:
    """Note the result of a lookup of a session, for the caller's thread or task."""
    assign(_found, (cache, key, now()) if found else None)


def forget_lookup() -> None:
    """The caller has removed sessions itself, so its next `set` creates one on purpose."""
    assign(_found, None)


def is_save(cache: object, key: str) -> bool:
    """Whether this `set` of a session is the first one since a lookup that has just found it."""
    found = _found.get()
    if found is None or found[:2] != (cache, key):
        return False
    forget_lookup()
    return now() - found[2] < _SAVE_S


def begin_deletes(keys: list[str]) -> None:
    """If `keys` include a session, make their delete wait for the region at once, even under the middleware.

    A log-out needs that confirmation before it can check whether a save has restored the session.
    """
    if any(map(is_session, keys)):
        wait_at_once()


def repeated_deletes(keys: list[str]) -> list[list[str]]:
    """The sessions among `keys`, once for each time that their delete may be repeated."""
    sessions = list(filter(is_session, keys))
    if not sessions:
        return []
    forget_lookup()
    return [sessions] * _MOST_REPEATS
