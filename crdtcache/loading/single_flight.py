"""One load per key at a time: single flight for threads, asyncio and trio at once, without deadlocks.

The first caller that misses a key leads: it runs the function. Callers that miss the same key meanwhile wait, and are
given a copy of the leader's value or exception. A caller that comes after the key was changed does not wait for a
load that began before: it leads a new one. If the leader is cancelled, one of the waiting callers leads next.

A caller inside a flight must not wait for a flight that waits for its own. `contextvars` tell which flights a caller
is inside: those of its own calls, of its task's parent, and of the caller of its worker thread. Every wait is an edge
from these flights to the one that is waited for. A wait that would close a circle is not begun, and the caller runs
the function itself. So recursion ends, and so do two loads that need each other; it costs one extra run.

Decision: a flight stores no future of any event loop, only functions that wake a waiter from any thread. So threads
and several loops may wait for one leader. The refused alternative, a lock per key, deadlocks when the function calls
itself, and cannot hand over if its owner is cancelled.

A signal handler may raise in the middle of a call, as the time limits of Celery do. So a flight also ends if its leader
is gone without a word: it has a `Leader`, to which only the call that leads refers.

This module cannot see every circle. A waiting thread may hold a lock that the leader's function needs. Or the function
joins a bare `threading.Thread`, which inherits no context and wants the same key. Or its database never answers. So a
flight that lasts longer than 5 seconds releases one of the waiting callers, and another one each time its age has
doubled. A released caller runs the function itself, and its result ends the flight for all. Decision: they are not
released all at once, because then a slow function would run in all of them.
"""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Callable, Hashable, Iterator
from contextvars import ContextVar
from enum import Enum
from types import TracebackType
from typing import Any, Final

from crdtcache.config.units import MISSING
from crdtcache.process.loops import event_loop, sleeper
from crdtcache.process.wait import now

__all__ = ["PATIENCE_S", "Flight", "Flights"]

PATIENCE_S = 5.0  # after which the first of the waiting callers is released

_inside: ContextVar[tuple[Flight, ...]] = ContextVar("crdtcache_flights", default=())
# One for the process: circles may run through the functions of several nodes. Held for a few steps only.
_lock = threading.RLock()  # as a fork enters it once per node


class _Join(Enum):
    """Whether a caller waits, and if not, the reason."""

    WAITING = 0
    ENDED = 1
    CIRCLE = 2


_OWN_BYTES: Final = type("", (Exception,), {}).__basicsize__ - Exception.__basicsize__
"""How much larger than its base an exception of a class written in Python is, for its weak references."""


class Leader:
    """The call that leads a flight refers to this object. So it is gone as soon as the call is."""

    __slots__ = ("__weakref__",)


class Flight:
    """One run of a function for one key.

    `seen`: the version of the key when the run began. `thread`: the leader's if it is a plain call, which cannot move.
    `shared`: False if the value cannot be copied. Then every waiter runs the function itself, all at once.
    """

    __slots__ = (
        "_error",
        "_read",
        "_stack",
        "_wakers",
        "began_s",
        "ended",
        "leader",
        "releases_at",
        "seen",
        "shared",
        "thread",
        "waits_for",
    )

    def __init__(self, seen: object, thread: int | None) -> None:
        self.seen = seen
        self.thread = thread
        self.ended = False
        self.shared = True
        self._read: Callable[[], object] | None = None
        self._error: Exception | None = None
        self._stack: TracebackType | None = None  # the leader's, without that of its callers
        self._wakers: list[Callable[[], None]] = []
        self.waits_for: list[Flight] = []
        self.began_s = now()
        self.releases_at = self.began_s + PATIENCE_S
        self.leader: weakref.ref[Leader] | None = None

    def land(self, read: Callable[[], object]) -> None:
        """The leader, or a caller that waits no longer, has a value: `read` gives every waiter a copy of its own."""
        self._read = read
        self.end(None)

    def outcome(self) -> object:
        """A copy of the value, the leader's exception raised, or MISSING if there is neither for others."""
        if self._read is not None:
            return self._read()
        if self._error is not None:
            raise copy_of(self._error).with_traceback(self._stack)
        return MISSING

    def wait(self) -> bool:
        """Block this thread until the flight has ended; False if that might be for ever, mostly at once."""
        if self.thread == threading.get_ident() or event_loop() is not None:
            # The leader is further up on this very stack; or it may need the loop that would stand still here.
            return False
        landed = threading.Event()
        with self._waiting(landed.set) as joined:
            if joined is _Join.WAITING:
                # The leader may have been interrupted while it woke the callers.
                while not (self.ended or landed.wait(max(0.0, self.releases_at - now()))):
                    if self._releases():
                        return False
        return joined is not _Join.CIRCLE

    def _releases(self) -> bool:
        """Whether the caller is the one that need not wait any longer."""
        with _lock:
            at = now()
            if at < self.releases_at or self.ended:
                return False
            self.releases_at = at + (at - self.began_s)
            return True

    async def await_(self) -> bool:
        """As `wait`, in trio or asyncio."""
        wake, asleep = sleeper()
        with self._waiting(wake) as joined:
            while joined is _Join.WAITING and not self.ended:
                await asleep(max(0.0, self.releases_at - now()))
                if self._releases():
                    return False
        return joined is not _Join.CIRCLE

    @contextlib.contextmanager
    def _waiting(self, wake: Callable[[], None]) -> Iterator[_Join]:
        inside = [flight for flight in _inside.get() if not flight.ended]
        with _lock:
            if self.ended:
                joined = _Join.ENDED
            elif self._needs(inside):
                joined = _Join.CIRCLE
            else:
                joined = _Join.WAITING
                self._wakers.append(wake)
                for flight in inside:
                    flight.waits_for.append(self)
        try:
            yield joined
        finally:
            if joined is _Join.WAITING:
                with _lock:
                    for flight in inside:
                        flight.waits_for.remove(self)
                    if wake in self._wakers:
                        self._wakers.remove(wake)

    def _needs(self, flights: list[Flight]) -> bool:
        """Whether this flight is one of `flights` or waits, over any number of others, for one of them."""
        seen: list[Flight] = []
        ahead = [self]
        while ahead:
            flight = ahead.pop()
            if flight in flights:
                return True
            if flight not in seen:
                seen.append(flight)
                ahead.extend(flight.waits_for)
        return False

    def end(self, error: Exception | None) -> None:
        """The leader is through, or has given up: wake every waiter, in whatever thread and loop."""
        with _lock:
            self.ended, self.leader = True, None
            if error is not None:
                self._error, self._stack = error, error.__traceback__
            wakers, self._wakers = self._wakers, []
        for wake in wakers:
            wake()


def copy_of(error: Exception) -> Exception:
    """An exception like `error`, to be raised in another thread or task.

    A raised exception collects the stack of its caller, and callers add notes and causes. If 200 waiters raised one
    object, each would log the stacks of all. An exception of a class written in C, or with `__slots__`, may hold more
    than can be copied here: that one is returned itself.
    """
    kind = error.__class__
    built_in: Any = next(base for base in kind.__mro__ if base.__module__ == "builtins")
    twin = error
    with contextlib.suppress(Exception):
        if kind.__basicsize__ - built_in.__basicsize__ <= (_OWN_BYTES if kind.__weakrefoffset__ else 0):
            # Without the `__init__` of the class: its arguments may not be those of `Exception`.
            args = built_in.__reduce__(error)[1]
            twin = kind.__new__(kind, *args)
            built_in.__init__(twin, *args)
            twin.args = error.args
            twin.__dict__.update(error.__dict__)
            for name in ("name", "path", "obj"):  # of ImportError, NameError and AttributeError
                if hasattr(built_in, name):
                    setattr(twin, name, getattr(error, name))
            twin.__cause__, twin.__suppress_context__ = error.__cause__, error.__suppress_context__
            if hasattr(error, "__notes__"):
                twin.__notes__ = list(error.__notes__)
    return twin


class Flights:
    """The flights of one node, by key. `still` is what a fork enters: no flight is half changed then."""

    still = _lock

    __slots__ = ("_by_key",)

    def __init__(self) -> None:
        self._by_key: dict[Hashable, Flight] = {}

    def renew(self) -> None:
        """In a forked child: the leaders of these flights exist in the parent only."""
        self._by_key.clear()

    def keys(self) -> list[Hashable]:
        """The keys that are being loaded just now."""
        with _lock:
            return list(self._by_key)

    def board(self, key: Hashable, seen: object, *, plain: bool) -> tuple[Flight, Leader | None]:
        """The flight of `key`. If the caller leads it, also a `Leader` to keep while it does; then `lead` must follow.

        `seen`: the version of the key now; a flight that began at another one is not joined. `plain`: no coroutine.
        """
        with _lock:
            flight = self._by_key.get(key)
            if flight is not None and flight.seen == seen and not flight.ended:
                return flight, None
            led, leader = Flight(seen, threading.get_ident() if plain else None), Leader()
            led.leader = weakref.ref(leader, lambda _: self._end(key, led, None))
            self._by_key[key] = led
            return led, leader

    def _end(self, key: Hashable, flight: Flight, error: Exception | None) -> None:
        with _lock:
            if self._by_key.get(key) is flight:
                del self._by_key[key]
        flight.end(error)

    @staticmethod
    def interrupts() -> bool:
        """Whether this call comes from a signal handler or finalizer that has interrupted a change of the flights."""
        return _lock._is_owned()  # type: ignore[attr-defined,no-any-return]  # noqa: SLF001

    @staticmethod
    def is_nested() -> bool:
        """Whether the flight that the caller leads is inside another one."""
        return len(_inside.get()) > 1

    @contextlib.contextmanager
    def lead(self, key: Hashable, flight: Flight, last: Callable[[Hashable], object]) -> Iterator[None]:
        """The body is the flight. Waiters are given the exception that it raises, unless it was cancelled.

        `last` is called with the key after the body, however that ends.
        """
        around = [each for each in _inside.get() if not each.ended]  # a task may outlive the flight that began it
        token = _inside.set((*around, flight))
        error: Exception | None = None
        try:
            try:
                yield
            finally:
                last(key)
        except Exception as failure:
            error = failure
            raise
        finally:
            with contextlib.suppress(ValueError):  # a coroutine that was dropped ends in another context
                _inside.reset(token)
            self._end(key, flight, error)
