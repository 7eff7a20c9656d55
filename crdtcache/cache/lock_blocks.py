"""Tells the renewal of a lock whether its `with` block still runs.

`__exit__` cannot tell it reliably, because a signal handler may raise before its first line. But `with` and `ExitStack`
look that method up before they call `__enter__`, and keep it until the block is left, in whichever way. So each lookup
gets a new object, and the renewal has a weak reference to it.

Refused: a weak reference to the lock, which a module or a traceback may keep for ever. Nor does the thread tell: it
outlives a job, and the block of a generator outlives the pool's thread in which it began.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial, update_wrapper
from typing import Any, TypeVar, cast

from crdtcache.context_variables import assign

F = TypeVar("F", bound=Callable[..., Any])

_entering: ContextVar[weakref.ref[object] | None] = ContextVar("crdtcache block", default=None)


class _Exit:
    """The descriptor behind `ends_block`."""

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, lock: object, owner: type | None = None) -> Callable[..., Any]:
        method = self._method
        end = update_wrapper(partial(method), method) if lock is None else partial(method, lock)
        assign(_entering, weakref.ref(end))
        return end


def ends_block(method: F) -> F:
    """Decorates the `__exit__` or `__aexit__` of a lock."""
    return cast("F", _Exit(method))


def take_block() -> weakref.ref[object] | None:
    """A reference that lives as long as the block which the caller is entering. None if it is entering none."""
    block = _entering.get()
    assign(_entering, None)
    return block if block is not None and block() is not None else None
