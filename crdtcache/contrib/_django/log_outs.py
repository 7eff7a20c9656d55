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
from crdtcache.contrib._shared.request_writes import wait_at_once
from crdtcache.contrib.django_settings import is_session
from crdtcache.process.wait import now
from crdtcache.timeouts import TIMEOUTS

#: How often a log-out repeats its delete at most; once is usual. The limit keeps the log-out from hanging if another
#: program keeps creating the key.
_MOST_REPEATS: Final = 32

_found: ContextVar[tuple[object, str, float] | None] = ContextVar("found session", default=None)


def note_lookup(cache: object, key: str, *, found: bool) -> None:
    """Remember which session this thread or task has just found, so that `is_save` can recognize the `set` after it."""
    assign(_found, (cache, key, now()) if found else None)


def forget_lookup() -> None:
    """Forget the caller's last session lookup, so that its next `set` may create the session, as after its delete."""
    assign(_found, None)


def is_save(cache: object, key: str) -> bool:
    """Whether this `set` saves a session that the caller has just found.

    Such a `set` must write only if the session still exists, or it could undo a concurrent log-out.
    """
    found = _found.get()
    if found is None or found[:2] != (cache, key):
        return False
    forget_lookup()
    return now() - found[2] < TIMEOUTS.session_save_s


def begin_deletes(keys: list[str]) -> None:
    """If `keys` include a session, make their delete wait for the region at once, even under the middleware.

    A log-out needs that confirmation before it can check whether a save has restored the session.
    """
    if any(map(is_session, keys)):
        wait_at_once()


def repeated_deletes(keys: list[str]) -> list[list[str]]:
    """The list of the session keys among `keys`, `_MOST_REPEATS` times; empty if there are none.

    A log-out loops over the result, and deletes the sessions again until a delete finds none of them.
    """
    sessions = list(filter(is_session, keys))
    if not sessions:
        return []
    forget_lookup()
    return [sessions] * _MOST_REPEATS
