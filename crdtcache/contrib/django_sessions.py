"""Django's sessions in the cache: `SESSION_ENGINE = "crdtcache.contrib.django_sessions"`.

This is Django's engine for caches, with one addition: a log-out wins over a request that saves the same session at
another process at that moment. The sessions are in the alias `SESSION_CACHE_ALIAS`. They survive a restart of all
processes if the node has a `path`.
"""

from __future__ import annotations

try:
    from django.contrib.sessions.backends import cache
    from django.core.exceptions import ImproperlyConfigured
except ImportError as error:
    raise ImportError(f"crdtcache.contrib.django_sessions needs Django ({error}): pip install django") from error

from crdtcache.contrib.django import CrdtCache

__all__ = ["SessionStore"]


class SessionStore(cache.SessionStore):
    """A session. When `save` or `delete` returns, the whole region has the change."""

    def __init__(self, session_key: str | None = None) -> None:
        super().__init__(session_key)
        if not isinstance(self._cache, CrdtCache):
            raise ImproperlyConfigured(
                f"SESSION_ENGINE {__name__!r} needs a crdtcache: give the alias SESSION_CACHE_ALIAS in CACHES "
                f"the BACKEND 'crdtcache.contrib.django.CrdtCache'; it has {type(self._cache).__qualname__!r}"
            )

    def delete(self, session_key: str | None = None) -> None:
        """Delete a session; this one without `session_key`.

        It is deleted twice: another process may have saved it again before it heard of the first time.
        """
        super().delete(session_key)
        super().delete(session_key)

    async def adelete(self, session_key: str | None = None) -> None:
        """As `delete`, in an event loop."""
        await super().adelete(session_key)
        await super().adelete(session_key)
