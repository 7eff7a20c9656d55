"""A storage for `limits`, and so for Flask-Limiter and slowapi. Import this module, then name it by its URI:

    import crdtcache.contrib.limits
    limiter = Limiter(get_remote_address, storage_uri="crdtcache://10.0.0.1,10.0.0.2/shop")

"crdtcache://" alone reads the CRDTCACHE_ variables, and "async+crdtcache://" is for `limits.aio`. Storage options are
arguments of `Node`, or {"node": node} for an existing one. The strategies are "fixed-window" and
"sliding-window-counter".

Decision: no call waits for the network. The hits of all processes add up, but a limit may be exceeded by the hits that
other processes accept within one network delay. "moving-window" needs one list that all processes change in turn.
"""

from __future__ import annotations

import math
import time
from typing import Any, Final

try:
    from limits import storage
    from limits.aio import storage as async_storage
except ImportError as error:
    raise ImportError(f"crdtcache.contrib.limits needs limits ({error}): pip install limits") from error

from crdtcache import CrdtCacheError
from crdtcache.contrib.first_use import given, shared

__all__ = ["AsyncCrdtStorage", "CrdtStorage"]

_SPACE: Final = "limits"
_READY_S: Final = 10.0


class CrdtStorage(storage.Storage, storage.SlidingWindowCounterSupport):
    """The counters of rate limits, in the namespace "limits" of a node."""

    STORAGE_SCHEME = ["crdtcache"]  # noqa: RUF012 - `limits` reads it

    def __init__(self, uri: str | None = None, wrap_exceptions: bool = False, **options: Any) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        node, url = options.pop("node", None), (uri or "").removeprefix("async+")
        url = "" if url == "crdtcache://" else url
        self.first_use = given(node, url, options, _READY_S) if node is not None else shared(url, options, _READY_S)

    @property
    def base_exceptions(self) -> type[Exception]:
        """The errors that `wrap_exceptions` turns into a `StorageError`."""
        return CrdtCacheError

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        """Count `amount` hits in a window that ends `expiry` seconds after its first hit. Returns all its hits."""
        return self.first_use.node().incr(f"{_SPACE}:{key}", amount, expiry)

    def get(self, key: str) -> int:
        """The hits of the current window."""
        return int(self.first_use.fetch(f"{_SPACE}:{key}", 0))

    def get_expiry(self, key: str) -> float:
        """The Unix time at which the current window ends."""
        try:
            return time.time() + (self.first_use.node().ttl(f"{_SPACE}:{key}") or 0)
        except KeyError:
            return time.time()

    def check(self) -> bool:
        """Whether the node runs."""
        return self.first_use.node().running

    def reset(self) -> int:
        """Forget all hits, on every node. Returns the number of windows."""
        windows = self.first_use.node().namespace(_SPACE)
        count = len(windows)
        windows.clear()
        return count

    def clear(self, key: str) -> None:
        """Forget the hits of one limit, on every node."""
        self.first_use.node().delete(f"{_SPACE}:{key}")

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        """Count `amount` hits if the limit has room for them, and return whether it had."""
        previous, current, left = _windows(key, expiry)
        room = limit - math.floor(self.get(previous) * left / expiry)
        if self.get(current) + amount > room:
            return False
        if self.incr(current, 2 * expiry, amount) <= room:
            return True
        self.incr(current, 2 * expiry, -amount)  # another thread was faster
        return False

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        """The hits of the previous window and the seconds for which they still weigh; the same of the current one."""
        previous, current, left = _windows(key, expiry)
        before = self.get(previous)
        return before, left if before else 0.0, self.get(current), left + expiry

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        """Forget the hits of both windows."""
        for window in _windows(key, expiry)[:2]:
            self.clear(window)


def _windows(key: str, expiry: int) -> tuple[str, str, float]:
    """The keys of the previous and of the current window, and the seconds until the current one ends."""
    number, gone = divmod(time.time(), expiry)
    return f"{key}/{int(number) - 1}", f"{key}/{int(number)}", expiry - gone


def _twin(name: str) -> Any:
    async def twin(self: AsyncCrdtStorage, *args: Any, **named: Any) -> Any:
        await self.sync.first_use.aready()
        return getattr(self.sync, name)(*args, **named)

    twin.__name__, twin.__doc__ = name, f"As `CrdtStorage.{name}`."
    return twin


class AsyncCrdtStorage(async_storage.Storage, async_storage.SlidingWindowCounterSupport):
    """As `CrdtStorage`, for `limits.aio`. Only the first call waits, for the entries of the peers."""

    STORAGE_SCHEME = ["async+crdtcache"]  # noqa: RUF012

    def __init__(self, uri: str | None = None, wrap_exceptions: bool = False, **options: Any) -> None:
        super().__init__(uri, wrap_exceptions=wrap_exceptions)
        self.sync = CrdtStorage(uri, **options)

    base_exceptions = CrdtStorage.base_exceptions
    incr, get, get_expiry, check, reset, clear = map(_twin, ("incr", "get", "get_expiry", "check", "reset", "clear"))
    acquire_sliding_window_entry = _twin("acquire_sliding_window_entry")
    get_sliding_window = _twin("get_sliding_window")
    clear_sliding_window = _twin("clear_sliding_window")
