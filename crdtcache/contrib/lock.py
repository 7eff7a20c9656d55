"""A lock on a confirmed `add`, with the interface of redis-py's, for django-redis's `cache.lock` and for dogpile.cache.

It keeps the connected processes of one region apart. Each side of a split has a holder, and so has each region.
"""

from __future__ import annotations

import secrets
import threading
import time
from contextlib import suppress
from importlib import import_module
from types import SimpleNamespace
from typing import Any, Self

from crdtcache import CrdtCacheError
from crdtcache.contrib.adapter import time_to_live
from crdtcache.contrib.first_use import FirstUse
from crdtcache.contrib.outages import USUAL, strictly
from crdtcache.node import assembly_of
from crdtcache.process.wait import now
from crdtcache.runtime.lookups import Patience

_Error: Any = ValueError
_NotOwned: Any = ValueError
with suppress(ImportError):  # code that comes from django-redis catches the errors of redis-py
    _redis = import_module("redis.exceptions")
    _Error, _NotOwned = _redis.LockError, _redis.LockNotOwnedError

__all__ = ["Lock", "LockError", "LockNotOwnedError"]


class LockError(CrdtCacheError, _Error):
    """The lock could not be acquired in time, or was used in a wrong order."""


class LockNotOwnedError(LockError, _NotOwned):
    """The lock has expired, and another process may hold it now."""


class Lock:
    """The lock `name`. It ends by itself after `timeout` seconds; with None it outlives a holder that dies.

    `sleep`: seconds between two attempts. `blocking_timeout`: the longest that `acquire` and `with` try.
    `thread_local`: False if one thread acquires this object and another one releases it.
    `patience`: that of the adapter, for a silent replica.
    """

    def __init__(
        self,
        first_use: FirstUse,
        wait_s: float | None,
        name: str,
        timeout: float | None = None,
        sleep: float = 0.1,
        *,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
        patience: Patience = USUAL,
    ) -> None:
        self.name = name
        self.timeout = timeout
        self.sleep = sleep
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self.local: Any = threading.local() if thread_local else SimpleNamespace()
        self._first_use = first_use
        self._wait_s = wait_s
        self._patience = patience

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Take the lock, and return whether that was done. Arguments replace those of the constructor."""
        token = token or secrets.token_hex(16)
        pause = self.sleep if sleep is None else sleep
        longest = self.blocking_timeout if blocking_timeout is None else blocking_timeout
        end = now() + (float("inf") if longest is None else longest)
        node, ttl = self._first_use.node(), time_to_live(self.timeout or None)
        while not (
            assembly_of(node).waiting.elect(self.name, token, ttl, self._wait_s, counter=False)
            or assembly_of(node).loads.is_disabled
        ):
            if not (self.blocking if blocking is None else blocking) or now() + pause > end:
                return False
            time.sleep(pause)
        self.local.token = token
        return True

    def release(self) -> None:
        """Give the lock up. Raises `LockError` if it was not acquired, and `LockNotOwnedError` if it has expired."""
        node, token = self._first_use.node(), getattr(self.local, "token", None)
        try:
            self._check_owned()
            node.delete(self.name)
        except LockError:
            raise
        except BaseException:  # the caller is cancelled, or the replica is silent
            threading.Thread(target=self._release_later, args=(token,), name="crdtcache lock", daemon=True).start()
            raise
        finally:
            self.local.token = None
        if self._wait_s is not None:
            assembly_of(node).waiting.wait_region(self._wait_s)

    def _release_later(self, token: object) -> None:
        with suppress(CrdtCacheError):
            if self._has(token, USUAL):
                self._first_use.node().delete(self.name)

    def _has(self, token: object, patience: Patience) -> bool:
        return token is not None and self._first_use.fetch(self.name, None, strictly(patience)) == token

    def locked(self) -> bool:
        """Whether any process holds the lock."""
        return self._first_use.reach([self.name], self._patience).version(self.name) is not None

    def owned(self) -> bool:
        """Whether this object holds the lock. Raises `NoAnswer` if the replica does not answer."""
        return self._has(getattr(self.local, "token", None), self._patience)

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Hold the lock for `additional_time` seconds longer, or with `replace_ttl` for so long from now."""
        self._check_owned()
        if not self.timeout:
            raise LockError(f"the lock {self.name!r} has no timeout to extend")
        node = self._first_use.node()
        try:
            left = 0.0 if replace_ttl else node.ttl(self.name) or 0.0
        except KeyError:
            raise LockNotOwnedError(f"the lock {self.name!r} has expired") from None
        return node.expire(self.name, left + additional_time)

    def reacquire(self) -> bool:
        """Hold the lock for its whole timeout again."""
        return self.extend(self.timeout or 0, replace_ttl=True)

    def _check_owned(self) -> None:
        if getattr(self.local, "token", None) is None:
            raise LockError(f"the lock {self.name!r} was not acquired")
        if not (self.owned() or assembly_of(self._first_use.node()).loads.is_disabled):
            raise LockNotOwnedError(f"the lock {self.name!r} has expired")

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockError(f"the lock {self.name!r} is held elsewhere")
        return self

    def __exit__(self, *_: object) -> None:
        self.release()
