"""Renews all locks of a node in one thread, which runs only while there are any.

Decision: a thread, also for `async with`. A task would let the lock expire whenever the job blocks its event loop,
although the job goes on.

Decision: a thread for each node, and not one for the process. A renewal waits for the node's replica, which must not
delay the locks of another cache. The locks that are due together share that wait.
"""

import heapq
import itertools
import logging
import os
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, Protocol
from weakref import WeakValueDictionary

from crdtcache.errors import CrdtCacheError
from crdtcache.process.threads import start_daemon
from crdtcache.process.wait import now

_log = logging.getLogger("crdtcache")


class Renewed(Protocol):
    """A lock that is held. `held_lock.Holding` explains the methods."""

    def pause_s(self) -> float: ...  # noqa: D102
    def needs_renewal(self) -> bool: ...  # noqa: D102
    def renew(self) -> Callable[[], None] | None: ...  # noqa: D102
    def has_reached_replica(self) -> bool: ...  # noqa: D102


class Renewals:
    """The locks of one node that are renewed. A signal handler may raise anywhere in `add` and `remove`."""

    def __init__(self) -> None:
        self._held: set[Renewed] = set()
        self._added: deque[Renewed] = deque()
        # When each lock is due. Only the thread uses it, and it may still have locks that were removed.
        self._due: list[tuple[float, int, Renewed]] = []
        self._numbers = itertools.count()
        self._running = threading.Lock()
        # The thread sleeps on this. An `Event` stays locked if a signal handler raises in its `set`.
        self._asleep = threading.Lock()

    def add(self, lock: Renewed) -> None:
        """Renew `lock` until it is removed or needs no renewal. Raises RuntimeError if the system gives no thread."""
        self._held.add(lock)
        self._added.append(lock)
        self._wake()
        if not self._running.locked():
            start_daemon(self._run, "crdtcache lock renewal")

    def remove(self, lock: Renewed) -> None:
        """Renew `lock` no longer."""
        self._held.discard(lock)
        if not self._held:
            self._wake()

    def _wake(self) -> None:
        with suppress(RuntimeError):
            self._asleep.release()

    def _run(self) -> None:
        # Look again after the release, because `add` starts no thread while this one seems to run.
        while self._added and self._running.acquire(blocking=False):
            try:
                while self._plan():
                    pause_s = min(max(0.0, self._due[0][0] - now()), threading.TIMEOUT_MAX)
                    self._asleep.acquire(timeout=pause_s)
                    self._renew(self._take_due())
            finally:
                self._running.release()

    def _plan(self) -> bool:
        """Give each added lock its time, and drop the removed ones if they are many. Returns whether any is left."""
        while self._added:
            lock = self._added.popleft()
            heapq.heappush(self._due, (now() + lock.pause_s(), next(self._numbers), lock))
        if len(self._due) > 2 * len(self._held):
            self._due = sorted(each for each in self._due if each[2] in self._held)
        return bool(self._due)

    def _take_due(self) -> list[Renewed]:
        now_s = now()
        due = []
        while self._due and self._due[0][0] <= now_s:
            due.append(heapq.heappop(self._due)[2])
        return due

    def _renew(self, due: list[Renewed]) -> None:
        confirmations = []
        for lock in filter(self._held.__contains__, due):
            with _attempt():
                if not lock.needs_renewal():
                    self._held.discard(lock)
                elif confirm := lock.renew():
                    confirmations.append(confirm)
        with _attempt():
            if confirmations and due[0].has_reached_replica():
                for confirm in confirmations:
                    confirm()
        self._added += filter(self._held.__contains__, due)


@contextmanager
def _attempt() -> Iterator[None]:
    """Keep a failure from ending the thread. The next attempt may succeed in time, as after a failure of the disk."""
    try:
        yield
    except CrdtCacheError:
        pass
    except Exception:  # noqa: BLE001 - the other locks need this thread
        _log.exception("a lock was not renewed")


_of_nodes: Final[WeakValueDictionary[tuple[int, int], Renewals]] = WeakValueDictionary()


def renewals_of(node: object) -> Renewals:
    """The renewals of `node` in this process. A fork renews none of its parent's locks."""
    return _of_nodes.setdefault((os.getpid(), id(node)), Renewals())
