"""Sorts the writes of a node by which web responses must wait for them.

Decision: the ledger watches the stamp of the node's last write. A write that nobody has entered counts as a change of
all running requests. So a thread pool, or a call that forgets the ledger, costs a wait and leaves no old value.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from enum import Enum, auto
from typing import TypeVar

from crdtcache.cache.interfaces.backend import Backend
from crdtcache.core.clock import Reading
from crdtcache.process import own_writes
from crdtcache.process.own_writes import OwnWrites

T = TypeVar("T")


class WriteKind(Enum):
    """What another host shows while it lacks a write."""

    CHANGE = auto()  # a wrong value, as without a set or a delete
    RESULT = auto()  # an equal value, since it runs the cached function itself
    UPKEEP = auto()  # the same value, as without an announcement, a new tag, a renewal or the hit of a rate limit


class WriteLedger:
    """Numbers the changes and results that a node writes to `backend`. Call its methods under the node's lock."""

    __slots__ = ("_backend", "_stamp", "confirmed", "last", "last_result", "last_unassigned")

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._stamp = 0  # that of the last write that was entered
        #: The number of the last change or result.
        self.last = 0
        self.last_result = 0
        #: The number of the last change that belongs to no known request.
        self.last_unassigned = 0
        #: The region has confirmed the writes up to this number.
        self.confirmed = 0

    def use_backend(self, backend: Backend) -> None:
        """Go on with the backend of the node's new role."""
        self.update()
        self._backend = backend

    def update(self) -> int:
        """Count the writes that nobody has entered as unassigned changes. Returns `last`."""
        stamp = self._backend.written_stamp()
        if stamp != self._stamp:
            self.last = self.last_unassigned = self.last + 1
            self._stamp = stamp
        return self.last

    def enter(self, kind: WriteKind, own: OwnWrites | None = None) -> None:
        """Enter the writes since the last `update`. A change needs the record of a running request, `own`."""
        stamp = self._backend.written_stamp()
        if stamp == self._stamp:
            return
        if kind is WriteKind.RESULT:
            self.last = self.last_result = self.last + 1
        elif kind is WriteKind.CHANGE:
            if own is None or own not in own_writes.running:
                return
            self.last += 1
            own.note_change(id(self), self.last)
        self._stamp = stamp

    def run(self, kind: WriteKind, write: Callable[[Reading], T], reading: Reading) -> T:
        """Call `write`, and enter what it writes for the caller's request. Of nested calls, the inner one counts."""
        self.update()
        result = write(reading)
        self.enter(kind, own_writes.in_context.get())
        return result

    def adopt(self) -> None:
        """Count the writes until now as changes of the caller's request, which shows what another caller has stored."""
        self.last = self.update() + 1
        if (own := own_writes.current()) is not None:
            own.note_change(id(self), self.last)
        else:
            self.last_unassigned = self.last


class ForOtherProcesses:
    """The node's `lock`, for a thread that writes on behalf of followers. No response of this process awaits that."""

    def __init__(self, lock: AbstractContextManager[object], ledger: WriteLedger) -> None:
        self._lock = lock
        self._ledger = ledger

    def __enter__(self) -> None:
        self._lock.__enter__()
        try:
            self._ledger.update()
        except BaseException:
            self._lock.__exit__(None, None, None)
            raise

    def __exit__(self, *_: object) -> None:
        try:
            self._ledger.enter(WriteKind.UPKEEP)
        finally:
            self._lock.__exit__(None, None, None)
