"""A change of a context variable that ends with its block, even if a signal handler raises, as a time limit does."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar


@contextmanager
def assigned[T](variable: ContextVar[T], value: T) -> Iterator[None]:
    """Give `variable`, which needs a default, this value inside the `with`.

    In `with variable.set(value)`, a handler can raise between the call and the block, and the value would stay.
    """
    with variable.set(variable.get()):
        variable.set(value)
        yield
