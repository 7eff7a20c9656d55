"""The lock of a node. With the extension, it also flushes the writes that were made without it (`cache.shortcuts`)."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, cast

from crdtcache.native import compiled, extension

__all__ = ["new_lock"]


def new_lock(settle: Callable[[], None]) -> threading.RLock:
    """A reentrant lock. If there are such writes, each critical section begins with a call of `settle`."""
    return threading.RLock() if extension is None else cast("threading.RLock", _SettlingLock(settle))


if extension is not None:

    class _SettlingLock(compiled.Lock):
        """It has the two private methods of an `RLock` that the standard library uses, too."""

        _inner: Any
        _is_owned: Callable[[], bool]

        def __new__(cls, settle: Callable[[], None]) -> _SettlingLock:
            inner: Any = threading.RLock()
            lock = super().__new__(cls, inner.acquire, inner.release, settle)
            lock._inner, lock._is_owned = inner, inner._is_owned  # noqa: SLF001
            return lock

        def _at_fork_reinit(self) -> None:
            self._inner._at_fork_reinit()  # noqa: SLF001
            self.depth = 0
