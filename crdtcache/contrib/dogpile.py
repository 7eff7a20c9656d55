"""A backend for dogpile.cache: `make_region().configure("crdtcache", expiration_time=3600, arguments={...})`.

    url               "crdtcache://:secret@10.0.0.1,10.0.0.2/shop"; default: the CRDTCACHE_ variables
    node              an existing node, instead of `url`
    pickle_key        signs the values that need a pickle, such as ORM objects; without it they raise `EncodeError`
    distributed_lock  True to let one process of the region make a missing value; default: one thread of each process
    lock_timeout      seconds after which that lock ends if its holder has died; default: 60
    wait              the longest wait for the region after a delete, in seconds, or False; default: 1
    outage_timeout    seconds that calls wait for a replica that is silent or being replaced; default: 20
    raise_on_outage   True to raise `NoAnswer` after that; default: keys miss

All other arguments are those of `Node`. Its `ttl` removes entries; make it longer than `expiration_time`.

Decision: no `BytesBackend`. With it, dogpile.cache would unpickle whatever a member or a Redis client has stored.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

try:
    from dogpile.cache import register_backend
    from dogpile.cache.api import NO_VALUE, CacheBackend, CachedValue
except ImportError as error:
    raise ImportError(f"crdtcache.contrib.dogpile needs dogpile.cache ({error}): pip install dogpile.cache") from error

from crdtcache.config.settings import ARGUMENTS
from crdtcache.config.times_and_sizes import seconds
from crdtcache.contrib.adapter import Adapter, wait_of
from crdtcache.contrib.first_use import given, shared
from crdtcache.contrib.lock import Lock, LockError
from crdtcache.contrib.outages import pop_patience
from crdtcache.values.pickled import Pickles

__all__ = ["CrdtBackend"]

_READY_S: Final = 10.0


class CrdtBackend(Adapter, CacheBackend):
    """The backend. A value that is too large deletes its key, and is logged once."""

    _title = "dogpile.cache"

    def __init__(self, arguments: Mapping[str, Any]) -> None:
        options = dict(arguments)
        node, url = options.pop("node", None), options.pop("url", None)
        self._locks = bool(options.pop("distributed_lock", False))
        self._lock_s = seconds(options.pop("lock_timeout", None) or 60, "lock_timeout")
        self._wait_s = wait_of(options.pop("wait", True), "wait")
        self._patience = pop_patience(options)
        if keys := ARGUMENTS["pickle_key"].checked(options.pop("pickle_key", None), "pickle_key"):
            self._pickles = Pickles(keys)
        self._first_use = given(node, url, options, _READY_S) if node is not None else shared(url, options, _READY_S)

    def get(self, key: str) -> Any:
        """The `CachedValue` of `key`, or NO_VALUE. If dogpile.cache uses a serializer, it is the stored bytes."""
        found = self._get(key, NO_VALUE)
        if found.__class__ is list and len(found) == 2:
            return CachedValue(*found)
        return found if found.__class__ is bytes else NO_VALUE

    def get_multi(self, keys: Iterable[str]) -> list[Any]:
        """As `get` for each key. All evicted values are requested at once."""
        keys = list(keys)
        self._first_use.request(keys)
        return [self.get(key) for key in keys]

    def set(self, key: str, value: Any) -> None:
        """Store a value for the `ttl` of the node."""
        node = self._first_use.node()
        with self._storing(key):
            node.set(key, value if isinstance(value, bytes) else [value.payload, dict(value.metadata)])
            return
        node.delete(key)

    def set_multi(self, mapping: Mapping[str, Any]) -> None:
        """As `set` for each item."""
        for key, value in mapping.items():
            self.set(key, value)

    def delete(self, key: str) -> None:
        """Delete everywhere, and wait for the region."""
        self.delete_multi([key])

    def delete_multi(self, keys: Iterable[str]) -> None:
        """As `delete` for each key, with one wait for all."""
        self._first_use.node().delete_many(keys)
        self._wait()

    def has_lock_timeout(self) -> bool:
        """Whether locks end by themselves."""
        return self._locks

    def get_mutex(self, key: str) -> _Mutex | None:
        """The lock that lets one process compute `key`. With None, dogpile.cache locks only within this process."""
        if not self._locks:
            return None
        name, patience = f"lock:{key}", self._patience
        # The lock is not thread-local, because dogpile's `async_creation_runner` releases it in another thread.
        return _Mutex(
            Lock(self._first_use, self._wait_s, name, self._lock_s, 0.01, thread_local=False, patience=patience)
        )


class _Mutex:
    def __init__(self, lock: Lock) -> None:
        self._lock = lock
        self.locked = lock.locked

    def acquire(self, wait: bool = True) -> bool:
        return self._lock.acquire(blocking=wait)

    def release(self) -> None:
        with suppress(LockError):  # it has expired; the value that was made meanwhile is still good
            self._lock.release()


register_backend("crdtcache", __name__, CrdtBackend.__name__)
