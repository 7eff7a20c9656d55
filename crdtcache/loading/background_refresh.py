"""Renewals that no caller waits for: a plain function runs in a thread, a coroutine function in its caller's loop.

A renewal gets a copy of its caller's context variables, because a function may read its tenant or language there. It
does not get those that lead to the caller's database connection: its transactions, Flask's application context and
asgiref's thread for blocking calls.

Decision: no queue. If too many renewals are running, the caller keeps its old value and a later hit tries again. A
queue behind a hanging source would only grow.
"""

from __future__ import annotations

import contextvars
import logging
import sys
import threading
from collections.abc import Callable, Coroutine, Hashable
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, Final

from crdtcache.loading.sync_and_async import Steps, Until, await_, block, inside
from crdtcache.loading.transactions import entered
from crdtcache.process.event_loops import event_loop
from crdtcache.process.wait import Waiters

log = logging.getLogger("crdtcache")

MOST_RUNS: Final = 16  # of one node; each may hold a connection to the database

_OF_THE_REQUEST: Final = {"flask.app_ctx", "flask.request_ctx", "thread_sensitive_context", "deadlock_context"}


class _Renewal:
    """One run in the background, for `keys`."""

    def __init__(self, keys: list[Hashable]) -> None:
        self.keys = frozenset(keys)
        #: Asks a task to end, from any thread. A thread cannot be stopped.
        self.cancel: Callable[[], object] = lambda: None
        #: Whether its event loop was closed without ending its tasks.
        self.is_lost: Callable[[], bool] = lambda: False


class Background:
    """The renewals of one node."""

    def __init__(self) -> None:
        #: False after `close`, until the node is started again.
        self.is_open = True
        self.reset()

    def reset(self) -> None:
        """In a forked child: the renewals exist in the parent only."""
        self._lock = threading.RLock()
        self._running: set[_Renewal] = set()
        self._waiters = Waiters()

    def is_idle(self) -> bool:
        """Whether no renewal is running."""
        return all(each.is_lost() for each in self._running.copy())

    def close(self, most_s: float) -> Steps:
        """Start no further renewal, cancel the tasks, and wait `most_s` for the end of all."""
        with self._lock:
            self.is_open = False
            for renewal in self._running.copy():
                with suppress(RuntimeError):  # its loop has ended
                    renewal.cancel()
        if not self.is_idle():
            yield Until("close", self._waiters, self.is_idle, most_s)

    def start(self, keys: list[Hashable], steps: Steps, ended: Callable[[], None], *, plain: bool) -> bool:
        """Carry out `steps`, and then call `ended`. Returns False if there is no room, or a key is being renewed."""
        renewal = _Renewal(keys)

        def end(*_: object) -> None:
            self._running.discard(renewal)
            ended()
            self._waiters.wake_all()

        with self._lock:
            self._running -= {each for each in self._running.copy() if each.is_lost()}
            others = self._running.copy()
            if not self.is_open or len(others) >= MOST_RUNS or any(each.keys & renewal.keys for each in others):
                return False
            self._running.add(renewal)
            try:
                if plain:
                    arguments = _in_thread, steps, _application(), end
                    threading.Thread(
                        target=_context().run, args=arguments, name="crdtcache renewal", daemon=True
                    ).start()
                else:
                    (_in_trio if event_loop() == "trio" else _in_asyncio)(renewal, _in_task(steps), end)
            except RuntimeError:  # the process ends, or has no room for a thread
                self._running.discard(renewal)
                return False
        return True


def is_connection(argument: object) -> bool:
    """Whether `argument` is a connection, session or cursor of a database, which only one caller may use."""
    kind = type(argument)
    return hasattr(kind, "execute") and any(hasattr(kind, name) for name in ("rollback", "fetchone", "transaction"))


def _context() -> contextvars.Context:
    """The caller's context variables, without those that lead to its connection."""
    executors = getattr(getattr(sys.modules.get("asgiref.sync"), "AsyncToSync", None), "executors", None)
    dropped = (entered, inside, getattr(getattr(executors, "_storage", None), "_data", None))
    context = contextvars.Context()
    for variable, value in contextvars.copy_context().items():
        if variable not in dropped and variable.name not in _OF_THE_REQUEST:
            context.run(variable.set, value)
    return context


def _application() -> AbstractContextManager[object]:
    """A new context of the caller's Flask application. With it come a new session of Flask-SQLAlchemy, and its end."""
    flask = sys.modules.get("flask")
    return flask.current_app.app_context() if flask is not None and flask.has_app_context() else nullcontext()


def _close_connections() -> None:
    """Close the connections that Django has opened for this thread. It only does that at the end of a request."""
    connections = getattr(sys.modules.get("django.db"), "connections", None)
    if connections is not None and "settings" in vars(connections):
        connections.close_all()


def _in_thread(steps: Steps, application: AbstractContextManager[object], end: Callable[[], None]) -> None:
    try:
        with application:
            try:
                block(steps)
            finally:
                _close_connections()
    except Exception:
        log.exception("a renewal in the background has failed")
    finally:
        end()


def _in_task(steps: Steps) -> Callable[[], Coroutine[Any, Any, None]]:
    application = _application()

    async def work() -> None:
        asgiref = sys.modules.get("asgiref.sync") if "django.db" in sys.modules and event_loop() == "asyncio" else None
        try:
            with application:
                async with asgiref.ThreadSensitiveContext() if asgiref else nullcontext():  # a thread of its own
                    try:
                        await await_(steps)
                    finally:
                        if asgiref:
                            await asgiref.sync_to_async(_close_connections)()
        except Exception:
            log.exception("a renewal in the background has failed")

    return work


def _in_asyncio(renewal: _Renewal, work: Callable[[], Coroutine[Any, Any, None]], end: Callable[..., None]) -> None:
    import asyncio

    loop = asyncio.get_running_loop()
    task = loop.create_task(work(), name="crdtcache renewal", context=_context())
    task.add_done_callback(end)
    renewal.cancel, renewal.is_lost = lambda: loop.call_soon_threadsafe(task.cancel), loop.is_closed


def _in_trio(renewal: _Renewal, work: Callable[[], Coroutine[Any, Any, None]], end: Callable[..., None]) -> None:
    import trio

    scope, token = trio.CancelScope(), trio.lowlevel.current_trio_token()

    async def cancellable() -> None:
        try:
            with scope:
                await work()
        finally:
            end()

    trio.lowlevel.spawn_system_task(cancellable, name="crdtcache renewal", context=_context())
    renewal.cancel = lambda: token.run_sync_soon(scope.cancel)
