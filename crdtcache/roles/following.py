"""The driver of a follower. It keeps the line connected, reads it while no lookup does, and sends keepalives."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Final, Protocol

import trio

from crdtcache.network.client_port import ClientPorts
from crdtcache.network.conditions import PASSING_S, Conditions
from crdtcache.network.control import Control
from crdtcache.network.goodbye import GOODBYE_S
from crdtcache.network.link import Traffic
from crdtcache.process.clocks import TimeSource
from crdtcache.process.wait import Waiters
from crdtcache.roles.channel import Channel
from crdtcache.roles.line import Line

__all__ = ["Following", "Source"]

_FIRST_S: Final = 0.25  # `start` waits so long for the first upstream, so that the first write can use a lent origin
_IDLE_NS: Final = 1_000_000  # a write sends by itself if the last one is so long ago; else they are collected
_BURST_S: Final = 0.005  # between two looks at a channel that lookups read
_NOTE_NS: Final = 100_000_000
_LOOK_S: Final = 0.002
_LASTING_S: Final = 2.0  # a shorter time without an upstream is a takeover, and no condition

_log = logging.getLogger("crdtcache")


class Source(Protocol):
    """Where a follower finds its upstream: `roles.sources`."""

    refusal: str
    """Why all replicas refuse this node; "" if they do not."""

    pause_s: float
    """The time until the next `connect`."""

    async def connect(self) -> Channel | str:
        """A new connection, or why there is none."""
        ...

    async def improve(self) -> Channel | None:
        """While it is attached: wait until there is a better connection, or None when this one is to end."""
        ...

    def takes_over(self) -> bool:
        """Whether this node is to become a replica now."""
        ...


class Following:
    """Runs one follower on trio, as `network.driver.Driver` runs a replica. `run` also ends if it is to take over."""

    names_only_itself = False

    def __init__(
        self,
        line: Line,
        source: Source,
        lock: AbstractContextManager[object],
        clock: TimeSource,
        waiters: Waiters,
        control: Control | None,
        clients: ClientPorts,
        tick: Callable[[], object],
    ) -> None:
        self.conditions = Conditions()
        self.clients = clients
        self.traffic: dict[str, Traffic] = {}
        self.asleep = False
        self.takes_over = False
        self._line, self._source, self._lock, self._clock, self._waiters = line, source, lock, clock, waiters
        self._control, self._tick = control, tick
        self._nursery: trio.Nursery | None = None
        self._token: trio.lowlevel.TrioToken | None = None
        self._sleep = trio.CancelScope()
        self._sent_ns = self._lost_writes = 0
        self._attempted = trio.Event()
        line.running = True
        with lock:
            line.follower.calls.since_ns = clock.reading().mono_ns

    @property
    def address(self) -> str:
        """Where its upstream listens. A follower has no port, and this is how another node reaches its entries."""
        peers = self._line.attachment.peers
        return peers[0].address if peers else ""

    @property
    def running(self) -> bool:
        """Whether `run` is active."""
        return self._nursery is not None

    @property
    def refusal(self) -> str:
        """The reason why the replicas refuse this node; "" if they do not."""
        return self._source.refusal

    def wake(self) -> None:
        """Send a write. Any thread may call it. Call it if `asleep`."""
        if threading.get_ident() in self._waiters.holding:
            return
        now_ns = time.monotonic_ns()
        if now_ns - self._sent_ns > _IDLE_NS:
            self._sent_ns = now_ns
            self.flush()
        elif self.asleep:
            self.asleep = False
            self.soon(self._ring)

    def flush(self) -> None:
        """As `wake`, for a caller that is about to wait for the answer."""
        self._line.flush()
        channel = self._line.channel
        if channel is not None and channel.unsent:
            self.soon(self._ring)

    def soon(self, call: Callable[[], object]) -> None:
        """Call this function soon in the thread of `run`. Any thread may do so, even in a finalizer."""
        if self._token is not None:
            with suppress(trio.RunFinishedError, MemoryError):
                self._token.run_sync_soon(call)

    def _ring(self) -> None:
        self._sleep.cancel()

    @trio.lowlevel.enable_ki_protection
    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Follow until `stop`, or until it `takes_over`. Raises `ConfigError` if a port cannot be opened."""
        self.clients.open(shared=True)
        self._line.keeper = threading.get_ident()
        try:
            async with trio.open_nursery() as nursery:
                self._nursery, self._token = nursery, trio.lowlevel.current_trio_token()
                if self._control is not None and self._control.open(self.conditions):
                    nursery.start_soon(self._control.serve, self.conditions)
                self.clients.start(nursery, self.conditions)
                nursery.start_soon(self._follow)
                with trio.move_on_after(_FIRST_S, shield=True):
                    await self._attempted.wait()
                task_status.started()
        finally:
            self._nursery = None

    async def _follow(self) -> None:
        alone_since = trio.current_time()
        while not self._promoted():
            found = await self._source.connect()
            while isinstance(found, Channel):
                found = await self._serve(found)
                alone_since = trio.current_time()
            if self.takes_over:
                break
            if trio.current_time() - alone_since > _LASTING_S:
                text = f"this node has no replica to follow ({found}), so it sees only its own writes"
                self.conditions.begin("host", text)
            self._attempted.set()
            self._note_losses()
            await trio.sleep(self._source.pause_s)
        self._attempted.set()
        assert self._nursery is not None
        self._nursery.cancel_scope.cancel()

    def _promoted(self) -> bool:
        self.takes_over = self.takes_over or self._source.takes_over()
        return self.takes_over

    async def _serve(self, channel: Channel) -> Channel | str:
        """Use one connection. Returns a better one, or why it has ended."""
        better: Channel | None = None

        async def improve() -> None:
            nonlocal better
            better = await self._source.improve()
            nursery.cancel_scope.cancel()

        try:
            self._line.attach(channel)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(improve)
                await self._pump(channel)
                nursery.cancel_scope.cancel()
            if self._line.channel is channel and better is None and self._promoted():
                self._line.flush()
        finally:
            self._line.detach("another replica is nearer" if better is not None else "it is silent")
            with self._lock:
                trio.lowlevel.notify_closing(channel.socket)
                channel.socket.close()
        return better or self._line.reason

    async def _pump(self, channel: Channel) -> None:
        line, attachment, noted = self._line, self._line.attachment, (0, False)
        while True:
            self.asleep = True
            line.turn()
            if line.channel is not channel:
                return
            reading = self._clock.reading()
            with self._lock:
                current = attachment.is_current(reading)
            if reading.mono_ns - noted[0] > _NOTE_NS or current != noted[1]:
                noted = reading.mono_ns, current
                self._note(current=current)
            self._sleep = trio.move_on_after(max(0, attachment.deadline() - reading.mono_ns) / 1e9)
            with self._sleep:
                if channel.unsent or line.askers or line.is_in_burst(reading.mono_ns):
                    await trio.sleep(_BURST_S / 5 if channel.unsent and current else _BURST_S)
                else:
                    await trio.lowlevel.wait_readable(channel.socket)

    def _note(self, *, current: bool) -> None:
        attachment = self._line.attachment
        if current:
            self._attempted.set()
            self.conditions.end("host", "this node follows a replica again")
        elif attachment.is_silent(self._clock.reading()):
            name = attachment.upstream_name or "the replica"
            self.conditions.begin("host", f"{name}, which this node follows, does not answer: keys are missing here")
        self.conditions.note_clock(self._line.follower.correction.reason)
        self._note_losses()
        self._tick()

    def _note_losses(self) -> None:
        lost = self._line.follower.queue.lost
        if lost != self._lost_writes:
            self._lost_writes = lost
            text = f"the replica that this node follows could not take {lost} of its writes, which are lost"
            self.conditions.begin("queue", text, lasts_s=PASSING_S)

    async def deliver(self, seconds: float) -> None:
        """Wait until the upstream has applied all writes, or this node takes over. Without one, it waits less."""
        line = self._line
        await self.clients.stop()
        with self._lock:
            until_ns = self._clock.reading().mono_ns + int(seconds * 1e9)
            call = line.follower.call("sync", (), until_ns) if line.follower.queue.waiting else None
        end = trio.current_time() + seconds
        patience = trio.current_time() + GOODBYE_S
        while call is not None and not call.done and self.running and trio.current_time() < min(end, patience):
            line.turn()
            if line.attachment.welcomed:
                patience = trio.current_time() + GOODBYE_S
            self._ring()
            await trio.sleep(_LOOK_S / 4)

    def stop(self) -> None:
        """End `run`. The held entries stay."""
        line = self._line
        with self._lock:
            line.attachment.leave()
            line.flush()
            if waiting := line.follower.queue.waiting:
                _log.warning("closing with %d unsent writes: peers may lack the latest changes", waiting)
            line.detach("this node is closed", keeps=True)
        line.running = False
        if self._nursery is not None:
            self._nursery.cancel_scope.cancel()

    def abandon(self) -> None:
        """Close the sockets of a run that continues elsewhere (in the parent of a fork), or that trio has given up."""
        self._nursery = None
        self.clients.abandon()
        if self._control is not None:
            self._control.abandon()
