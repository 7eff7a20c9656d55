"""Waiting for the cluster: poll what the replica knows, with growing pauses, until a condition holds.

A wait adds at most a quarter to the time that the network takes. Writes that have no waiter pay nothing for it, and a
wait that ends early leaves nothing behind. A wait for an answer of a peer also polls as soon as a frame has arrived
(`Waiters`), so on a fast network it adds only the hand-over between two threads.

Decision: one thread wakes the tasks of all loops, not a `threading.Timer` for each poll. `Thread.start` waits until the
new thread runs, and the event loop would stall meanwhile: 3 ms for each task, on a busy machine.

Decision: `now` is read from the system directly. Test suites freeze `time.monotonic` (freezegun does), and a wait with
a timeout must end there too.
"""

from __future__ import annotations

import _thread
import contextlib
import heapq
import itertools
import os
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, TypeVar

from crdtcache.process.loops import sleeper
from crdtcache.process.system import now

__all__ = ["Waiters", "await_until", "now", "wait_until"]

T = TypeVar("T")

_SHORTEST_S, _LONGEST_S = 0.0002, 0.01  # between two polls
_RINGS: Final = 16  # polls that a frame may trigger early; on a busy link, more of them would only cost time
_RUNG_S: Final = 0.002  # the longest time between two of those polls
_LINGER_S: Final = 1.0  # the alarm thread ends if there was no task to wake for so long


def _pauses(timeout: float, longest_s: float) -> Iterator[float]:
    """How long to sleep before each further poll; ends with the timeout."""
    began = now()
    end = began + timeout
    while (at := now()) < end:
        yield min(end - at, longest_s, max(_SHORTEST_S, (at - began) / 4))


def wait_until(done: Callable[[], bool], timeout: float, longest_s: float = _LONGEST_S) -> bool:
    """Call `done` until it returns True; False if `timeout` seconds pass first. Between calls are at most `longest_s`.

    >>> wait_until(lambda: True, timeout=0)
    True
    """
    pauses = _pauses(timeout, longest_s)
    while not done():
        pause = next(pauses, None)
        if pause is None:
            return False
        time.sleep(pause)
    return True


class _Alarm:
    """A thread that calls each function when its time has come."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self._changed = threading.Condition()
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = itertools.count()  # two functions cannot be compared
        self._runs = False

    def add(self, pause: float, wake: Callable[[], None]) -> None:
        """Call `wake` in `pause` seconds."""
        with self._changed:
            if not self._runs:
                _thread.start_new_thread(self._ring, ())
                self._runs = True
            heapq.heappush(self._due, (now() + pause, next(self._numbers), wake))
            if self._due[0][2] is wake:
                self._changed.notify()

    def _ring(self) -> None:
        while True:
            with self._changed:
                if not self._due:
                    self._changed.wait(_LINGER_S)
                if not self._due:
                    self._runs = False
                    return
                left = self._due[0][0] - now()
                if left > 0:
                    self._changed.wait(left)
                    continue
                wake = heapq.heappop(self._due)[2]
            with contextlib.suppress(Exception):  # without memory, for example: the others must go on
                wake()


_alarms = [_Alarm()]


def _alarm() -> _Alarm:
    """The alarm thread of this process.

    In a forked child the thread of the parent is missing, and the lock may be held.
    """
    if _alarms[0].process != os.getpid():
        _alarms[0] = _Alarm()
    return _alarms[0]


async def await_until(done: Callable[[], bool], timeout: float, longest_s: float = _LONGEST_S) -> bool:  # noqa: ASYNC109
    """Poll `done` in trio or asyncio until it returns True; False if `timeout` seconds pass first."""
    pauses = _pauses(timeout, longest_s)
    while not done():
        pause = next(pauses, None)
        if pause is None:
            return False
        await _nap(pause, *sleeper())
    return True


async def _nap(pause: float, wake: Callable[[], None], asleep: Callable[[], Awaitable[object]]) -> None:
    """Sleep until `wake` is called, at the latest after `pause`.

    Not the loop's own `sleep`, which never ends while a test has frozen the loop's clock.
    """
    try:
        _alarm().add(pause, wake)
    except (RuntimeError, MemoryError):  # the system refused a new thread: poll again in the loop's next iteration
        time.sleep(_SHORTEST_S)  # noqa: ASYNC251 - so that it takes no whole core
        wake()
    await asleep()


class Waiters:
    """The callers of one node that wait for answers of its peers. The driver calls `ring` after each read.

    A waiter registers before it polls, so no frame is missed. There is no lock, which a fork or a signal handler could
    find taken. `holding` has the threads inside `hold`. `unsent` means that the driver has left a write of theirs
    unsent.
    """

    __slots__ = ("_wakes", "holding", "unsent")

    def __init__(self) -> None:
        self._wakes: dict[Callable[[], None], None] = {}
        self.holding: set[int] = set()
        self.unsent = False

    def ring(self) -> None:
        """Wake each waiter once."""
        while self._wakes:
            with contextlib.suppress(KeyError):  # the last one has just left
                self._wakes.popitem()[0]()

    def once(self, wake: Callable[[], None]) -> None:
        """Call `wake` at the next `ring`."""
        self._wakes[wake] = None

    def hold(self, write: Callable[[], T]) -> T:
        """Call `write`, and leave its changes unsent, so that they share a frame with the request for acks.

        Afterwards the caller must wake the driver if `unsent`, also after an exception.
        """
        thread = threading.get_ident()
        try:
            self.holding.add(thread)
            return write()
        finally:
            self.holding.discard(thread)

    def wait_until(self, done: Callable[[], bool], timeout: float) -> bool:
        """Poll `done` until it returns True or `timeout` passes, and also as soon as a frame has arrived."""
        end = now() + timeout
        for _ in range(_RINGS):
            wakeup = threading.Lock()
            wakeup.acquire()
            self._wakes[wakeup.release] = None
            try:
                if done():
                    return True
                if (left := end - now()) <= 0:
                    return False
                wakeup.acquire(timeout=min(left, _RUNG_S))
            finally:
                self._wakes.pop(wakeup.release, None)
        return wait_until(done, end - now())

    async def await_until(self, done: Callable[[], bool], timeout: float) -> bool:  # noqa: ASYNC109
        """Wait as the method `wait_until` does, in trio or asyncio."""
        end = now() + timeout
        for _ in range(_RINGS):
            wake, asleep = sleeper()
            self._wakes[wake] = None
            try:
                if done():
                    return True
                if (left := end - now()) <= 0:
                    return False
                await _nap(min(left, _RUNG_S), wake, asleep)
            finally:
                self._wakes.pop(wake, None)
        return await await_until(done, end - now())
