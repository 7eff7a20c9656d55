"""Runs a driver in a daemon thread of its own, or in a nursery of the caller's trio run, and restarts it if it fails.

The thread serves asyncio, plain threads and notebooks alike: the caller's loop is never blocked and never nested. A
daemon thread cannot keep a process alive, but it dies without its `finally`, so `atexit` closes it. Closing starts no
thread and asks no name server: on Python 3.12 the one raises at exit, and the other may take half a minute.

Decision: trio's guest mode inside asyncio is refused. If the host loop ends first, its thread can never run trio again.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from math import inf
from typing import Protocol

import trio

from crdtcache.errors import ConfigError
from crdtcache.network.conditions import PASSING_S, Conditions, leaves
from crdtcache.network.shutdown import GOODBYE_S
from crdtcache.process.exits import at_exit, await_end, despite_signals, not_at_exit
from crdtcache.process.forks import rng

__all__ = ["NetworkThread", "running"]

_FIRST_S = 0.05  # the pause after a first failure; each further one doubles it
_LONGEST_S = 30.0
_STEADY_S = 60.0  # after so long without a failure, the next pause is the first one again

_log = logging.getLogger("crdtcache")


class Runner(Protocol):
    """What is kept running. The members are documented in `network.driver.Driver`."""

    stopping: bool

    @property
    def conditions(self) -> Conditions: ...
    async def run(self, *, task_status: trio.TaskStatus[None] = ...) -> None: ...
    async def stop(self, seconds: float = ...) -> None: ...
    def abandon(self) -> None: ...


class Supervisor:
    """Runs one driver until it is stopped. Its methods belong to the thread that runs the driver.

    A failure is any exception that ends the driver: a bug, or no memory, threads or file descriptors for a moment.
    Local calls only use memory and go on meanwhile. All links are gone after a failure; the replica and its contents
    stay, and the next links compare both sides as after any lost connection.

    Decision: the driver is started again as a whole. Refused: to catch errors inside each of its tasks. A task that
    ended half way may have left the others in any state.
    """

    def __init__(self, driver: Runner) -> None:
        self._driver = driver
        self._pause_s = 0.0
        self._failed_s = -inf

    def failed(self, error: BaseException) -> float:
        """Log `error`, show a condition, and return how many seconds to wait before the next start."""
        now = time.monotonic()
        first = now - self._failed_s > _STEADY_S
        self._failed_s = now
        self._pause_s = _FIRST_S if first else min(2 * self._pause_s, _LONGEST_S)
        with suppress(Exception):  # there may be no memory left to log it
            text = "the network of this node failed and is started again"
            self._driver.conditions.begin("network", text, lasts_s=PASSING_S, error=error)
        return self._pause_s * rng.uniform(0.8, 1.2)

    @trio.lowlevel.enable_ki_protection
    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the driver until `Driver.stop`; `task_status.started()` after its first attempt to listen.

        Raises `ConfigError` if the arguments are wrong so that it can never listen, and nothing else.
        """
        first = _Once(task_status)
        self._driver.stopping = False
        while True:
            try:
                await self._driver.run(task_status=first)
            except GeneratorExit:
                raise
            except BaseException as error:
                cancelled = next(leaves(error), None) is None
                if cancelled or (isinstance(error, ConfigError) and not first.done):
                    raise
                pause_s = self.failed(error)
            else:
                return
            first.started()
            await trio.sleep(pause_s)  # raises here if the caller was cancelled as well
            if self._driver.stopping:
                return


class _Once(trio.TaskStatus[None]):
    """Forwards only the first `started()`."""

    def __init__(self, status: trio.TaskStatus[None]) -> None:
        self.done = False
        self._status = status

    def started(self, value: None = None) -> None:  # noqa: ARG002 - the signature is trio's
        if not self.done:
            self.done = True
            self._status.started()


class NetworkThread:
    """Runs a driver in a private daemon thread until `close`, whatever fails; may be started again after that.

    All methods may be called in any thread, but not concurrently with each other.
    """

    def __init__(self, driver: Runner, name: str = "crdtcache") -> None:
        self._driver = driver
        self.supervisor = Supervisor(driver)
        self._name = name
        self._thread: threading.Thread | None = None
        self._token: trio.lowlevel.TrioToken | None = None
        self._scope: trio.CancelScope | None = None
        self._closing = threading.Event()  # no further start
        self._stop = trio.Event()
        self._goodbye_s = GOODBYE_S
        self._ended = threading.Event()
        self._pid = self._ident = 0

    @property
    def running(self) -> bool:
        """Whether the thread is alive. False in a forked child, which does not have it."""
        return self._thread is not None and self._thread.is_alive() and self._pid == os.getpid()

    @property
    def inside(self) -> bool:
        """Whether the caller runs in this thread."""
        return self._ident == threading.get_ident()

    def start(self, timeout: float | None = 5.0) -> None:
        """Start the thread, and wait at most `timeout` seconds until it has tried to listen. Does nothing if it runs.

        `timeout`: None to wait for nothing; the thread then tries until it can listen. Raises `ConfigError` if it can
        never listen with these arguments, and RuntimeError or MemoryError if the system refuses a new thread; then
        nothing was started.
        """
        if self.running:
            return
        self._pid = os.getpid()
        self._closing.clear()
        self._stop = trio.Event()
        self._ended.clear()
        ready = threading.Event()  # `start` does not wait for the first attempt to listen, or has returned
        if timeout is None:
            ready.set()
        failures: list[ConfigError] = []
        thread = threading.Thread(target=self._main, args=(ready, failures), name=self._name, daemon=True)
        self._thread = thread
        opened = False
        try:  # a signal handler may raise anywhere in it
            thread.start()
            at_exit(self._at_exit)
            if timeout is None:
                opened = True
                return
            opened = ready.wait(timeout) and not failures
        finally:
            if not opened:
                not_at_exit(self._at_exit)
                self._closing.set()
                self._call(lambda: self._scope is not None and self._scope.cancel())
                if thread.is_alive():
                    thread.join(0.5)
                self._thread = None
        if not opened:
            raise failures[0] if failures else ConfigError(f"the node did not listen within timeout={timeout:g} s")

    def close(self, timeout: float = 10.0) -> None:
        """Leave the cluster and end the thread; returns after at most `timeout` seconds.

        Calling it again does nothing.
        """
        thread = self._thread if self._pid == os.getpid() and self._thread is not threading.current_thread() else None
        if thread is not None:
            self._goodbye_s = timeout - min(0.6 * timeout, 1.2)  # the rest is for a thread that is slow to end
            self._closing.set()
            self._call(self._stop.set)
        self._thread = None
        not_at_exit(self._at_exit)  # only now: if a signal handler raises before, the end of the process closes it
        if thread is None:
            return
        await_end(thread, self._ended, timeout)
        if thread.is_alive():
            _log.warning("the network thread did not end within %g s and is left behind", timeout)

    def _at_exit(self) -> None:
        despite_signals(self.close, self._ended, GOODBYE_S)

    def _call(self, function: Callable[[], object]) -> None:
        """Call `function` in the thread, if trio runs there."""
        if self._token is not None:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(function)

    def _main(self, ready: threading.Event, failures: list[ConfigError]) -> None:
        self._ident = threading.get_ident()
        while not self._closing.is_set():
            try:
                trio.run(self._serve, ready, failures)
            except BaseException as error:  # noqa: BLE001 - trio itself failed: no memory, or no file descriptor for it
                self._token = None
                try:
                    self._driver.abandon()
                    pause_s = self.supervisor.failed(error)
                    ready.set()
                    self._closing.wait(pause_s)
                except BaseException:  # noqa: BLE001 - no memory for a lock either
                    time.sleep(0.1)
        self._token = None
        ready.set()
        self._ident = 0  # another thread may get the same number
        self._ended.set()

    async def _serve(self, ready: threading.Event, failures: list[ConfigError]) -> None:
        self._token = trio.lowlevel.current_trio_token()
        if self._closing.is_set():
            return
        async with trio.open_nursery() as nursery:
            self._scope = nursery.cancel_scope
            try:
                await nursery.start(self.supervisor.run)
            except ConfigError as error:
                if ready.is_set():  # `start` cannot raise it any more: try again, as after any failure
                    raise
                failures.append(error)
                self._closing.set()
                return
            ready.set()
            await self._stop.wait()
            await self._driver.stop(self._goodbye_s)
            nursery.cancel_scope.cancel()


@asynccontextmanager
async def running(driver: Runner) -> AsyncIterator[None]:
    """Run `driver` in a nursery around the body of an `async with`, in the caller's own trio run.

    An exception of the body comes out as it is, not wrapped in a group. No failure of the driver cancels the body.
    Raises `ConfigError` if the driver cannot listen.
    """
    failure: BaseException | None = None
    async with trio.open_nursery() as nursery:
        try:
            await nursery.start(Supervisor(driver).run)
            yield
            await driver.stop()
        except (trio.Cancelled, GeneratorExit):
            raise
        except BaseException as error:
            if isinstance(error, BaseExceptionGroup) and error.subgroup(trio.Cancelled):
                raise
            failure = error
            await driver.stop()
        nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure
