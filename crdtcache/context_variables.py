"""`ContextVar.set` and `ContextVar.reset` that a finalizer may interrupt. The package changes its variables with these.

Python 3.11 can collect garbage inside these two methods. If a finalizer then sets any context variable, it frees the
mapping that the method is still reading, and the process may crash (https://github.com/python/cpython/issues/148891).
A copy of the context shares that mapping, and so keeps it alive. Later Pythons collect only between bytecodes.

`copy_context` has the same fault if it must allocate. Dropping a new `Context` just before gives it one to reuse.
The extension switches the collector off for the call instead, which takes a third of the time.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar, Token, copy_context
from typing import TYPE_CHECKING, TypeVar

from crdtcache.native import extension

T = TypeVar("T")

if TYPE_CHECKING or (sys.version_info < (3, 12) and extension is None):

    def assign[T](variable: ContextVar[T], value: T, /) -> Token[T]:
        """Give `variable` this value in the caller's context. Returns the token for `restore`."""
        Context()
        _kept = copy_context()
        return variable.set(value)

    def restore[T](variable: ContextVar[T], token: Token[T], /) -> None:
        """Give `variable` the value that it had before the `assign` that returned `token`."""
        Context()
        _kept = copy_context()
        variable.reset(token)

else:
    assign, restore = ContextVar.set, ContextVar.reset


@contextmanager
def assigned[T](variable: ContextVar[T], value: T) -> Iterator[None]:
    """Give `variable`, which needs a default, this value inside the `with`.

    A signal handler can raise between a call and the `try` after it. So the value changes only inside the `try`.
    """
    token = assign(variable, variable.get())
    try:
        assign(variable, value)
        yield
    finally:
        restore(variable, token)
