"""A wait as an object, so that a thread, a task or an upstream can step it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

__all__ = ["Done", "Until", "Wait"]

T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Wait(Protocol[T_co]):
    """Work that takes time: call `step` until it returns True or the time is over, then `result`."""

    def step(self) -> bool:
        """Go on. Returns whether it is done."""
        ...

    def result(self) -> T_co:
        """The result so far."""
        ...


class Done(Generic[T]):
    """A wait whose result is known from the beginning."""

    def __init__(self, result: T) -> None:
        self._result = result

    def step(self) -> bool:
        """Always True."""
        return True

    def result(self) -> T:
        """The result."""
        return self._result


class Until:
    """A wait for a condition. Once it was seen to hold, the result is True, even if it has ceased to hold since.

    `ends` is another reason to stop waiting. `otherwise` gives the result if the condition was never seen to hold.
    """

    def __init__(
        self,
        holds: Callable[[], bool],
        ends: Callable[[], bool] | None = None,
        otherwise: Callable[[], bool] | None = None,
    ) -> None:
        self._holds, self._ends, self._otherwise = holds, ends, otherwise or holds
        self._met = False

    def step(self) -> bool:
        """Whether the condition has held, or `ends` stops the wait."""
        self._met = self._met or self._holds()
        return self._met or (self._ends is not None and self._ends())

    def result(self) -> bool:
        """Whether the condition has held."""
        return self._met or self._otherwise()
