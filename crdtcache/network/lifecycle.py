"""Starts and closes the network of a node: in a nursery of the caller's trio run, or in a thread of its own.

    trio      async with node      the driver runs in a nursery around the block
    asyncio   async with node      a private daemon thread runs trio; the caller's loop only waits for it
    threads   with node, start()   the same thread

Starting waits for a port to open and closing for a thread to end, both for a bounded time, and neither for a peer. So
`start()` and `with` may be used inside an event loop too, such as that of a notebook. The first start imports trio.

Decision: the place where the block is entered decides, not an argument: one class, and the same three lines of a quick
start everywhere. `thread=True` asks for the thread inside trio as well, for an application that keeps its loop busy.
"""

from __future__ import annotations

import atexit
import contextlib
import logging
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from math import inf
from types import TracebackType
from typing import TYPE_CHECKING, Any

from crdtcache.errors import ConfigError, WouldBlock
from crdtcache.network.stages import Disk, Running, Shifting, Stage
from crdtcache.process.exits import needed_at_exit
from crdtcache.process.forks import free, notice, watch_forks
from crdtcache.process.host import check_host
from crdtcache.process.loops import aside, event_loop
from crdtcache.process.wait import await_until
from crdtcache.process.wake import Waiter, Wakeable

if TYPE_CHECKING:
    from trio.lowlevel import TrioToken

    from crdtcache.network.thread import NetworkThread

__all__ = ["Life"]

_log = logging.getLogger("crdtcache")


class Life:
    """Starts and ends the driver of one node.

    `make` returns the runner of its drivers. `attach` is called with the object that a write must wake. Call `use`
    before anything else. `renew` is called in a forked child. Its arguments are the address of the parent,
    if that ran, and whether the fork came in the middle of a change. `lock` is that of the node, and `also` another
    lock that is held during a fork.

    `thread`: True to use the thread always, False never, None to decide by where the node is entered. `switch_s`: the
    switch interval of Python's threads while the node runs, in seconds; 0 to leave it as it is.
    """

    def __init__(
        self,
        make: Callable[[], Shifting],
        attach: Callable[[Wakeable | None], None],
        renew: Callable[[str | None, bool], None],
        lock: AbstractContextManager[object],
        also: AbstractContextManager[object],
        name: str,
        thread: bool | None,
        switch_s: float,
    ) -> None:
        self.roles: Stage
        self._shifts: Shifting | None = None
        self._wakeable: Wakeable | None = None
        self.prepare: Callable[[], object] = lambda: None  # called before each fork; saves each child work
        self.began = False  # whether it ever ran
        self.disk: Disk | None = None
        self._wrote: Callable[[], bool] = lambda: False
        self._make = make
        self._attach = attach
        self._renew = renew
        self._lock = lock
        self._also = also
        self._name = name
        self._mode = thread
        self._switch_s = switch_s
        self._switched_s = 0.0  # the interval before the start
        self._turn = threading.RLock()  # one start or close at a time
        self._blocks: list[object] = []  # the trio task of each open `with` block; None for those outside trio
        self._thread: NetworkThread | None = None
        self._again_s = 0.0  # no thread could be started: when to try again, in monotonic seconds
        self._block: AbstractAsyncContextManager[None] | None = None
        self._token: TrioToken | None = None  # of the trio run that the block is in
        self._host: object = None  # the trio task that the block is in
        self._moves = False  # that task is starting or ending it, and other tasks wait
        needed_at_exit(lock)

    @property
    def driver(self) -> Running | None:
        """The driver of the current role, from a start until the end."""
        shifts = self._shifts
        return shifts.driver if shifts is not None else None

    def attach(self, wakeable: Wakeable | None) -> None:
        """From now on, writes wake this."""
        self._wakeable = wakeable
        self._attach(wakeable)

    def wakeable(self) -> Wakeable | None:
        """The object that writes wake, while the node is started."""
        return self._wakeable if self._shifts is not None else None

    @property
    def running(self) -> bool:
        """Whether the network is up. False while it waits to be started again after a failure."""
        shifts = self._shifts
        return shifts is not None and shifts.running

    @property
    def has_started(self) -> bool:
        """Whether the driver listens, or has made its first attempt to follow."""
        shifts = self._shifts
        return shifts is not None and shifts.has_started

    @property
    def mode(self) -> str | None:
        """Where the driver runs: "trio" (a nursery of the caller), "thread" (its own), or None if it does not run."""
        if self.driver is None:
            return None
        return "thread" if self._thread is not None else "trio"

    @property
    def inside(self) -> bool:
        """Whether the caller runs in the thread of the network."""
        return self._thread is not None and self._thread.inside

    def warn_if_unused(self, wrote: Callable[[], bool]) -> None:
        """Log a warning at the end of the process if the node `wrote` and was never started.

        A script that imports a cached function to invalidate its results easily forgets the start.
        """
        self._wrote = wrote
        _with_peers.add(self)

    def use(self, roles: Stage) -> None:
        """Complete this object."""
        self.roles = roles
        watch_forks(self)

    def never_sent(self) -> bool:
        """Whether this node has writes, and never ran."""
        return not self.began and self._wrote()

    def _prepare(self) -> Shifting:
        # Attached before it runs. Otherwise a local call that does housekeeping would take the events of the driver.
        try:
            self._shifts = self._make()
        except BaseException:
            self._forget()
            raise
        self.began = True
        return self._shifts

    def _read_disk(self) -> None:
        self.roles.choose()
        if self.disk is not None:
            self.disk.start()

    def _forget(self) -> None:
        """The end of a run. It waits for the disk."""
        try:
            self.roles.release()
            if self.disk is not None:
                self.disk.close()
        finally:  # a signal handler may raise meanwhile
            self.attach(None)
            self._shifts = self._thread = self._token = self._host = None
            if self._switched_s:
                sys.setswitchinterval(self._switched_s)
                self._switched_s = 0.0

    # ---- forks (`forks`) ------------------------------------------------------------------------------------------

    def before_fork(self) -> list[Any]:
        """Returns the locks of this node. While they are held, none of its data is half changed."""
        self.prepare()
        _with_peers.discard(self)  # the children have its writes, and may send them
        return [self._lock, self._also, *self.roles.locks, *(self.disk.locks if self.disk is not None else ())]

    def at_fork(self) -> None:
        """The process forks now, and the locks are held."""
        if self.driver is not None:
            self.roles.share()  # the child will connect to this process, which has all this data

    def after_fork(self) -> None:
        """In a forked child: release what belongs to the parent, and become another member."""
        shifts, driver, ran = self._shifts, self.driver, self._thread is not None
        if self.disk is not None:
            self.disk.after_fork()
        free(self._also)
        half_changed = free(self._lock)
        self._turn = threading.RLock()
        self._block = self._token = self._host = self._thread = self._shifts = None
        self._moves = False
        self._blocks.clear()  # they end in the parent; the last `with` of the child hands over its writes
        if shifts is not None:
            shifts.abandon()
        self._renew(driver.address if driver is not None and ran else None, half_changed)

    # ---- in a thread of its own -----------------------------------------------------------------------------------

    def start(self, timeout: float | None) -> None:
        """Start the thread, and wait until it has tried to listen. Does nothing if it was started before.

        Raises `ConfigError`. `timeout`: as in `NetworkThread.start`.
        """
        notice()
        with self._turn:
            if self.driver is not None:
                return
            if self._mode is False:
                raise ConfigError("thread=False: such a node runs only by `async with node` inside trio")
            check_host()
            from crdtcache.network.thread import NetworkThread

            self._read_disk()
            self._thread = NetworkThread(self._prepare(), f"crdtcache {self._name}")
            self._start(self._thread, timeout)

    def _start(self, thread: NetworkThread, timeout: float | None) -> None:
        try:
            thread.start(timeout)
        except (RuntimeError, MemoryError) as error:
            # The system gives no thread. So no task can try again later; the next write or miss does it.
            self._again_s = time.monotonic() + thread.supervisor.failed(error)
            self.attach(Waiter(self._start_again))
            return
        except BaseException:
            self._forget()
            raise
        if isinstance(self._wakeable, Waiter):
            self.attach(self.driver)
        if self._switch_s:
            self._switched_s = sys.getswitchinterval()
            sys.setswitchinterval(self._switch_s)

    def _start_again(self) -> None:
        if time.monotonic() >= self._again_s and self._turn.acquire(blocking=False):
            try:
                if self._thread is not None and not self._thread.running:
                    self._start(self._thread, None)
            finally:
                self._turn.release()

    def close(self, timeout: float) -> None:
        """End the driver in at most `timeout` seconds. Does nothing if none runs."""
        with self._turn:
            if self._thread is not None:
                try:
                    self._thread.close(timeout)
                finally:
                    self._forget()
                return
        token = self._token
        if token is not None:  # without the lock, because a task of that trio run may just want it
            if event_loop() == "trio":
                raise WouldBlock("this node runs in a nursery of this trio run; use `await node.aclose()`")
            import trio

            with contextlib.suppress(trio.RunFinishedError):
                trio.from_thread.run(self._stop, timeout, trio_token=token)

    def begin_block(self) -> None:
        """A `with` enters the node. It starts the node after this call, so a block that ends now leaves it open."""
        self._blocks.append(_trio_task())

    def end_block(self) -> bool:
        """A `with` ends. Returns whether the node is to be closed: only the last block that is open closes it.

        So a function with `with cache:` does not close the node of a service that has entered it. A nursery ends with
        the last block of its own task, whatever other tasks do. Never waits, because it is called in event loops.
        """
        task = _trio_task()
        with contextlib.suppress(ValueError):
            self._blocks.remove(task)
        return not self._blocks or (self._host is task is not None and task not in self._blocks)

    @contextlib.contextmanager
    def last_end(self) -> Iterator[bool]:
        """Around the end of the node; gives whether it is to end. A block that begins meanwhile starts it again."""
        with self._turn:
            # The task of its nursery is ending it. Do not wait for trio here: another task may wait for this lock.
            ending = self._moves and self._token is not None
            yield self.driver is None or not (self._blocks or ending)

    # ---- in an event loop -----------------------------------------------------------------------------------------

    async def enter(self, limit_s: float) -> None:
        """Start in a nursery if the caller runs in trio. Otherwise start the thread, without blocking the loop."""
        await await_until(lambda: not self._moves, inf)
        if self._is_up():
            return
        if event_loop() != "trio" or self._mode is True:
            await aside(lambda: self.start(limit_s))
            return
        import trio

        from crdtcache.network.thread import running

        self._moves = True
        try:
            await aside(self._read_disk)
            self._token, self._host = trio.lowlevel.current_trio_token(), trio.lowlevel.current_task()
            self._block = running(self._prepare())
            await self._block.__aenter__()
        except BaseException:
            self._block = None
            await aside(self._forget)
            raise
        finally:
            self._moves = False

    def _is_up(self) -> bool:
        """Whether the node was started and no thread is about to end it. Never waits."""
        if not self._turn.acquire(blocking=False):
            return False
        try:
            return self.driver is not None
        finally:
            self._turn.release()

    async def leave(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
        close: Callable[[], object],
    ) -> bool | None:
        """End the `async with`: its nursery, and then the node by `close`. An exception of its body is not wrapped."""
        block, self._block = self._block, None
        if block is None:
            if not self._moves:  # else the task of the nursery is ending it
                await aside(close)
            return None
        self._moves = True
        try:
            return await block.__aexit__(kind, error, trace)
        finally:
            try:
                if self._thread is None:
                    await aside(self._forget)
                await aside(close)
            finally:
                self._moves = False

    async def aclose(self, limit_s: float) -> None:
        """As `close`. The block of an `async with` continues with a node that is only local."""
        if self._thread is None and self.driver is not None and event_loop() == "trio":
            await self._stop(limit_s)
        else:
            await aside(lambda: self.close(limit_s))

    async def _stop(self, limit_s: float) -> None:
        """Stop the driver that runs in a block. The block itself continues to its end."""
        import trio

        from crdtcache.network.goodbye import STOP_S

        driver = self._shifts
        if driver is not None:
            await driver.stop(min(limit_s, STOP_S))
            while driver.running:  # it was cancelled, and is closing its sockets
                await trio.lowlevel.checkpoint()
            await aside(self._forget)


_with_peers: weakref.WeakSet[Life] = weakref.WeakSet()


@atexit.register
def _warn_of_unsent() -> None:
    if any(life.never_sent() for life in list(_with_peers)):
        _log.warning(
            "a node with peers= was written to, but never started, so no other process has these writes: "
            "put `with cache:` around them, or call cache.start()"
        )


def _trio_task() -> object:
    """The trio task that calls; None outside trio."""
    if event_loop() != "trio":
        return None
    import trio

    return trio.lowlevel.current_task()
