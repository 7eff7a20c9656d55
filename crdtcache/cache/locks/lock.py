"""The context manager that lets one process of a region run a block at a time, which `Node.lock` returns.

`lock_entry` has the rules of its entry, and `held_lock` what happens during its block. The entry has a key of its own
(`lock_key`), so a lock and a value may have the same name.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Iterator
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Any, Final, NamedTuple

from crdtcache.cache.interfaces.cluster_view import Confirm
from crdtcache.cache.locks.held_lock import HeldLock, Holding, renewal_ms
from crdtcache.cache.locks.lock_blocks import ends_block, take_block
from crdtcache.cache.locks.lock_entry import Cache, LockEntry
from crdtcache.cache.waiting_writes import BlockingCalls
from crdtcache.config.times_and_sizes import Seconds
from crdtcache.context_variables import assign
from crdtcache.errors import CrdtCacheError, LockError, LockNotOwnedError
from crdtcache.process.event_loops import aside, refuse_loop
from crdtcache.process.steps import Poll, StepsTo, await_, block
from crdtcache.process.wait import now
from crdtcache.timeouts import TIMEOUTS

# The pause between two attempts to acquire. It can be short, because an attempt sends nothing while the lock is known
# to be held.
_PAUSE_S: Final = 0.02


class _Begun(NamedTuple):
    """The holdings that a thread or task has begun, the latest first. Those that have ended are dropped now and then.

    It never changes, because a new task starts with that of its creator.
    """

    holding: Holding
    earlier: _Begun | None
    room: int  # how many more may come before the ended ones are dropped


# With this, callers that share a `Lock` each end their own holding.
_begun: ContextVar[_Begun | None] = ContextVar("crdtcache locks", default=None)


def _holdings_begun() -> Iterator[Holding]:
    link = _begun.get()
    while link is not None:
        yield link.holding
        link = link.earlier


def _note_begun(holding: Holding) -> None:
    chain = _begun.get()
    if chain is not None and chain.room:
        assign(_begun, _Begun(holding, chain, chain.room - 1))
        return
    kept = [holding, *(each for each in _holdings_begun() if not each.has_ended)]
    chain = None
    for each in reversed(kept):
        chain = _Begun(each, chain, len(kept) - 1)
    assign(_begun, chain)


def lock_key(name: Any) -> Any:
    """The key of the entry of the lock `name`.

    >>> lock_key("report"), lock_key(("user", 42))
    ('__lock__:report', ('__lock__', 'user', 42))
    """
    if isinstance(name, str):
        return "__lock__:" + name
    return ("__lock__", *name) if isinstance(name, tuple) else ("__lock__", name)


class Lock:
    """Lets one process of a region run a block at a time: the result of `Node.lock`, for `with` and `async with`.

    It is not reentrant.

    >>> with cache.lock("report") as held:
    ...     held.owned(), "report" in cache
    (True, False)
    """

    def __init__(
        self,
        loads: Cache,
        waiting: BlockingCalls,
        key: Any,
        ttl: Seconds | None,
        timeout_s: float,
        *,
        renew: bool = False,
        confirm: Confirm = "region",
    ) -> None:
        self._renews_ms = renewal_ms(key, ttl, renew)
        self._name = key
        self._state = waiting.state
        self._former_entry = LockEntry(loads, waiting, key, TIMEOUTS.election_s)
        self._entry = LockEntry(loads, waiting, lock_key(key), TIMEOUTS.election_s, confirm=confirm)
        self._formers: dict[Holding, Holding] = {}  # see `_take_former_key`
        self._ttl = ttl
        self._timeout_s = timeout_s
        #: The blocks that are open. There are several only if callers share this object, and one has lost the lock.
        self._open: list[Holding] = []

    def _acquire(self, holding: Holding) -> StepsTo[HeldLock]:
        held = HeldLock(holding)
        holder = take_block(otherwise=_kept_by_thread(held))
        end_s = now() + self._timeout_s
        has_former_key = yield from self._take_former_key(holding, end_s, holder)
        left_s = max(0.0, end_s - now())
        if not (has_former_key and (yield from holding.acquire(self._ttl, _PAUSE_S, left_s, holder))):
            raise LockError(
                f"the lock {self._name!r} was not acquired within timeout={self._timeout_s:g} s: it is held "
                "elsewhere, or this node is not ready"
            )
        self._open.append(holding)
        _note_begun(holding)
        return held

    # Only for a rolling upgrade with 0.13.0, which locks the name itself. A value there keeps its holders out too.
    def _take_former_key(self, holding: Holding, end_s: float, holder: Callable[[], object]) -> StepsTo[bool]:
        if not self._state.backend.may_run_0_13:
            return True
        former = Holding(self._former_entry, self._renews_ms)
        self._formers[holding] = former
        while not (yield from former.acquire(self._ttl, _PAUSE_S, 0, holder)):
            if self._former_entry.holds_value() or not self._state.backend.may_run_0_13:
                del self._formers[holding]
                return True
            if now() >= end_s:
                return False
            yield Poll(self._state.waiters, bool, _PAUSE_S)
        if not self._state.backend.may_run_0_13:  # the node was not ready, and so could not tell
            self._formers.pop(holding).abandon()
        return True

    def _own(self) -> Holding:
        """The caller's holding. If its block began in another context, the oldest, so the newest keeps the lock."""
        for holding in _holdings_begun() if len(self._open) > 1 else ():
            if holding in self._open:
                return holding
        return self._open[0]

    def _abandon(self, holding: Holding) -> None:
        holding.abandon()
        if (former := self._formers.pop(holding, None)) is not None:
            former.abandon()
        if holding in self._open:
            self._open.remove(holding)

    def _release(self, holding: Holding, kind: type[BaseException] | None) -> None:
        try:
            former = self._formers.get(holding)
            had_former_key = former is None or former.release()
            if not (holding.release() and had_former_key):
                cure = "outlast a pause or an outage" if self._renews_ms else "outlast the work, or pass renew=True"
                raise LockNotOwnedError(
                    f"the lock {self._name!r} expired or was removed before its block ended, so another caller "
                    f"may have held it meanwhile; ttl={self._ttl!r} must {cure}"
                )
        except CrdtCacheError:
            if kind is None:  # never mask the block's own exception, least of all a cancellation
                raise

    def __enter__(self) -> HeldLock:
        refuse_loop("with lock()", "async with node.lock(...)")
        holding = Holding(self._entry, self._renews_ms)
        try:
            return block(self._acquire(holding))
        except BaseException:
            self._abandon(holding)
            raise

    @ends_block
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        holding = self._own()
        try:
            self._open.remove(holding)
            self._release(holding, kind)
        finally:
            self._abandon(holding)

    async def __aenter__(self) -> HeldLock:
        holding = Holding(self._entry, self._renews_ms)
        try:
            return await await_(self._acquire(holding))
        except BaseException:
            self._abandon(holding)
            raise

    @ends_block
    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        holding = self._own()
        try:
            self._open.remove(holding)
            holding.end()
            await aside(partial(copy_context().run, self._release, holding, kind))
        finally:
            self._abandon(holding)


def _kept_by_thread(held: HeldLock) -> Callable[[], object]:
    """The holder after a plain call of `__enter__`: a reference that lives while this thread runs or `held` is kept."""
    of_thread = threading.local()
    of_thread.held = held
    reference = weakref.ref(held)
    # The result keeps `of_thread`, which Python empties when the thread ends.
    return partial(lambda _: reference(), of_thread)
