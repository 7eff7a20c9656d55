"""Keeps a lock in a namespace from waiting for ever for a key that holds an ordinary value.

`users.lock(42)` is the entry `users[42]`. If that holds a user, no holder will ever release it.

Refused: a reserved prefix for locks. During a deploy, an old and a new process would both hold the lock.
"""

from __future__ import annotations

from typing import Any

from crdtcache.cache.locks.held_lock import HeldLock
from crdtcache.cache.locks.lock import Lock
from crdtcache.cache.locks.lock_blocks import ends_block
from crdtcache.cache.locks.lock_entry import is_secret
from crdtcache.core.entry import LIVE, STATE, VALUE, is_pinned
from crdtcache.errors import LockError
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.process.event_loops import refuse_loop


def advice(namespace: str) -> str:
    """What to do instead of locking a key that `namespace` also uses for a value."""
    return f"give locks a namespace of their own, such as namespace({f'lock:{namespace}'!r})"


class NamespaceLock(Lock):
    """A namespace's `lock` of `key`, which raises `LockError` at once if that key holds a value, instead of waiting.

    It leaves the locking to the `Lock` that the node has made, because a subclass of the node may make its own.
    """

    def __init__(self, cache: LoaderApi, namespace: str, key: Any, lock: Lock) -> None:
        self._cache, self._namespace, self._key, self._lock = cache, namespace, key, lock

    def _refuse_value(self) -> None:
        reader = self._cache.reader
        entry = reader.visible(self._key)
        # A lock is pinned. If the pins are used up, only its token shows what it is.
        if entry is None or is_pinned(entry) or self._key not in self._cache.mapping:
            return
        value = reader.open(entry[VALUE]) if entry[STATE] == LIVE else None
        if not is_secret(value):
            raise LockError(f"{self._key!r} holds a value, so it cannot be a lock: {advice(self._namespace)}")

    def __enter__(self) -> HeldLock:
        refuse_loop("with lock()", "async with namespace.lock(...)")
        self._refuse_value()
        return self._lock.__enter__()

    @ends_block
    def __exit__(self, kind: type[BaseException] | None, *details: object) -> None:
        self._lock.__exit__(kind, *details)

    async def __aenter__(self) -> HeldLock:
        await self._cache.aread(self._key, self._refuse_value)
        return await self._lock.__aenter__()

    @ends_block
    async def __aexit__(self, kind: type[BaseException] | None, *details: object) -> None:
        await self._lock.__aexit__(kind, *details)
