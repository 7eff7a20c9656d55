"""Renewals that no caller waits for: a plain function runs in a thread, a coroutine function in its caller's loop.

`caller_state` says what a renewal gets from its caller.

Decision: no queue, because one behind a hanging source would only grow. If too many renewals of a function are running,
further ones are left to their callers. Each function has its own limit, so a source that hangs holds up no other.
"""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import Callable, Coroutine, Hashable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any, Final, Protocol

from crdtcache.loading.refresh import caller_state
from crdtcache.loading.runs import NeedsCaller, Steps, Until
from crdtcache.process.event_loops import event_loop
from crdtcache.process.steps import await_, block
from crdtcache.process.wait import Waiters

log = logging.getLogger("crdtcache")

#: The most renewals of one function that run at once. Each may hold a connection to the database.
MOST_RUNS: Final = 16


class Source(Protocol):
    """The part of `run_and_store.Source`, a cached function, that its renewals change."""

    needs_caller: str


class Renewal:
    """One run of the function `source` in the background, for `keys`. `ended` is called once, however it ends."""

    def __init__(self, source: Source, keys: list[Hashable], ended: Callable[[], None]) -> None:
        self.source = source
        self.keys = frozenset(keys)
        self.ended = ended
        #: Cancels the renewal's task, and may be called from any thread. It does nothing for a renewal that runs in a
        #: thread, which cannot be stopped.
        self.cancel: Callable[[], object] = lambda: None
        #: Tells whether the renewal's event loop has stopped, so that its task will not finish.
        self.is_lost: Callable[[], bool] = lambda: False


class Background:
    """The renewals of one node."""

    def __init__(self) -> None:
        #: False after `close`, until the node is started again.
        self.is_open = True
        self.reset()

    def reset(self) -> None:
        """Forget all renewals. A forked child calls this, because their threads and tasks run only in its parent."""
        self._lock = threading.RLock()
        self._running: set[Renewal] = set()
        self._waiters = Waiters()

    def is_idle(self) -> bool:
        """Whether no renewal is running."""
        return all(each.is_lost() for each in self._running.copy())

    def close(self, most_s: float) -> Steps:
        """Start no further renewal, cancel the tasks, and wait at most `most_s` until all renewals have ended."""
        with self._lock:
            self.is_open = False
            for renewal in self._running.copy():
                # Cancelling raises RuntimeError if the renewal's event loop has already ended.
                with suppress(RuntimeError):
                    renewal.cancel()
        if not self.is_idle():
            yield Until("close", self._waiters, self.is_idle, most_s)

    def is_renewing(self, key: Hashable) -> bool:
        """Whether a renewal of `key` has been started, and has not ended."""
        with self._lock:
            return any(key in each.keys for each in self._running.copy())

    def drop_lost(self) -> list[Hashable]:
        """Give up the renewals whose event loops have stopped, and return their keys."""
        with self._lock:
            lost = [each for each in self._running.copy() if each.is_lost()]
            for renewal in lost:
                # Cancelling raises RuntimeError if the renewal's event loop is already closed.
                with suppress(RuntimeError):
                    renewal.cancel()
                self._end(renewal)
        return [key for renewal in lost for key in renewal.keys]

    def has_room(self, source: object) -> bool:
        """Whether a further renewal of the function `source` may start."""
        return self.is_open and sum(each.source is source for each in self._running.copy()) < MOST_RUNS

    def start(self, renewal: Renewal, steps: Steps, state: AbstractContextManager[None], *, plain: bool) -> bool:
        """Run the `steps` of `renewal` in a new thread if `plain`, and else in a new task. Returns whether it began.

        `state` restores the caller's Django or Flask context there. Nothing begins if the function has too many running
        renewals, or if one of the keys is already being renewed.
        """

        def end(*_: object) -> None:
            self._end(renewal)

        with self._lock:
            if not self.has_room(renewal.source) or any(each.keys & renewal.keys for each in self._running.copy()):
                return False
            self._running.add(renewal)
            try:
                if plain:
                    run, arguments = caller_state.variables().run, (_in_thread, renewal, steps, state, end)
                    threading.Thread(target=run, args=arguments, name="crdtcache renewal", daemon=True).start()
                else:
                    (_in_trio if event_loop() == "trio" else _in_asyncio)(renewal, _in_task(renewal, steps, state), end)
            except RuntimeError:  # the process ends, or has no room for a thread
                self._running.discard(renewal)
                return False
        return True

    def _end(self, renewal: Renewal) -> None:
        # Record the outcome and remove the renewal under one lock. Otherwise a caller could find neither the renewal
        # nor its failure, and start the same one again.
        with self._lock:
            if renewal in self._running:
                renewal.ended()
                self._running.discard(renewal)
        self._waiters.wake_all()


def _close_connections() -> None:
    """Close the connections that Django has opened for this thread. It only does that at the end of a request."""
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections is not None and "settings" in vars(connections):
        connections.close_all()


@contextmanager
def _reporting(renewal: Renewal) -> Iterator[None]:
    """Deal with the exceptions of a renewal, which has no caller to raise them to."""
    try:
        try:
            yield
        except* NeedsCaller as group:  # a task group of the function may have wrapped it
            reason: BaseException = group
            while isinstance(reason, BaseExceptionGroup):
                reason = reason.exceptions[0]
            renewal.source.needs_caller = str(reason)
    except Exception:
        log.exception("a renewal in the background has failed")


def _in_thread(renewal: Renewal, steps: Steps, state: AbstractContextManager[None], end: Callable[[], None]) -> None:
    try:
        with _reporting(renewal), state:
            try:
                block(steps)
            finally:
                _close_connections()
    finally:
        end()


def _in_task(
    renewal: Renewal, steps: Steps, state: AbstractContextManager[None]
) -> Callable[[], Coroutine[Any, Any, None]]:
    async def work() -> None:
        asgiref = sys.modules.get("asgiref.sync") if "django.db" in sys.modules and event_loop() == "asyncio" else None
        with _reporting(renewal), state:
            # The renewal's `sync_to_async` calls get their own thread, and so their own connection.
            async with asgiref.ThreadSensitiveContext() if asgiref else nullcontext():
                try:
                    await await_(steps)
                finally:
                    if asgiref:
                        await asgiref.sync_to_async(_close_connections)()

    return work


def _in_asyncio(renewal: Renewal, work: Callable[[], Coroutine[Any, Any, None]], end: Callable[..., None]) -> None:
    import asyncio

    loop = asyncio.get_running_loop()
    task = loop.create_task(work(), name="crdtcache renewal", context=caller_state.variables())
    task.add_done_callback(end)
    renewal.cancel, renewal.is_lost = lambda: loop.call_soon_threadsafe(task.cancel), lambda: not loop.is_running()


def _in_trio(renewal: Renewal, work: Callable[[], Coroutine[Any, Any, None]], end: Callable[..., None]) -> None:
    import trio

    scope, token = trio.CancelScope(), trio.lowlevel.current_trio_token()

    async def cancellable() -> None:
        try:
            with scope:
                await work()
        finally:
            end()

    trio.lowlevel.spawn_system_task(cancellable, name="crdtcache renewal", context=caller_state.variables())
    renewal.cancel = lambda: token.run_sync_soon(scope.cancel)
