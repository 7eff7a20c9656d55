"""A network in memory for the nodes of one trio run. It delays bytes by the clock of that run, and can be cut."""

import itertools
import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import trio

from crdtcache.config.addresses import parse
from crdtcache.network.connecting import tcp_sockets
from tests.transports import TRANSPORT

__all__ = ["Network"]


class Network:
    """Connects hosts, which are known by their names. Buffers have no limit, so a sender never waits."""

    def __init__(self) -> None:
        self.latency: dict[frozenset[str], float] = {}  # seconds each way, by the names of two hosts
        self.cuts: set[frozenset[str]] = set()  # the pairs of hosts that cannot connect
        self._listeners: dict[str, _Listener] = {}  # the latest one at each address
        self._connections: list[tuple[frozenset[str], _Stream]] = []
        self._ports = itertools.count(40_000)

    def enter(self, host: str = "") -> None:
        """Put the calling task on `host`. The nodes that it starts from now on use this network."""
        TRANSPORT.set(_Host(self, host))

    def reset_cut_connections(self) -> None:
        """Break the connections of the pairs in `cuts`. Bytes in flight are lost."""
        for pair, stream in self._connections:
            if pair in self.cuts:
                stream.fail(trio.BrokenResourceError)
                stream.other.fail(trio.BrokenResourceError)
        self._connections = [each for each in self._connections if each[0] not in self.cuts]


class _Host:
    """The transport of one host."""

    def __init__(self, network: Network, name: str) -> None:
        self._network, self._name = network, name

    async def bind(self, listen: str, **_: object) -> tcp_sockets.Listening:
        wanted, listeners = parse(listen, "listen=", lowest_port=0), self._network._listeners
        address = wanted._replace(port=wanted.port or next(self._network._ports))
        if str(address) in listeners and not listeners[str(address)].closed:
            raise tcp_sockets.PortTaken(f"port {address.port} is in use", address)
        listener = listeners[str(address)] = _Listener(self._name)
        return tcp_sockets.Listening([listener], address, None)

    async def call(self, address: str, timeout_s: float, limiter: object) -> _Stream | str:
        network = self._network
        callee = network._listeners.get(address)
        pair = frozenset((self._name, callee.host if callee else self._name))

        def delay_s() -> float:
            return network.latency.get(pair, 0.0)

        await trio.sleep(min(2 * delay_s(), timeout_s))  # the handshake of TCP
        if 2 * delay_s() > timeout_s:
            return f"no answer within {timeout_s:g} s"
        if pair in network.cuts:
            return "Network is unreachable"
        if callee is None or callee.closed:
            return tcp_sockets.DialFailure.PORT_CLOSED
        near, far = _Stream(delay_s), _Stream(delay_s)
        near.other, far.other = far, near
        network._connections.append((pair, near))
        callee.backlog.send_nowait(far)
        return near


class _Listener(trio.abc.Listener):
    def __init__(self, host: str) -> None:
        self.host = host
        self.closed = False
        self.backlog, self._accepted = trio.open_memory_channel(math.inf)

    async def accept(self) -> _Stream:
        return await self._accepted.receive()

    async def aclose(self) -> None:
        self.closed = True
        with suppress(trio.WouldBlock):
            while True:
                self._accepted.receive_nowait().other.fail(trio.BrokenResourceError)


class _Stream(trio.abc.HalfCloseableStream):
    """One end of a connection. `delay_s` returns the present latency towards the `other` end."""

    other: _Stream

    def __init__(self, delay_s: Callable[[], float]) -> None:
        self._delay_s = delay_s
        self._coming: deque[tuple[float, bytes]] = deque()  # when each chunk arrives; an empty one is the end
        self._changed = trio.lowlevel.ParkingLot()
        self._error: type[Exception] | None = None
        self._refused = False  # as in TCP, only the second send to a closed end fails

    def fail(self, error: type[Exception]) -> None:
        """Drop what is on its way here. Every later call raises `error`."""
        self._error = error
        self._coming.clear()
        self._changed.unpark_all()

    def _send(self, data: bytes) -> None:
        if self._error is None and self.other._error is None:
            self.other._coming.append((round(trio.current_time() + self._delay_s(), 9), data))
            self.other._changed.unpark_all()

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()
        if self._error is not None:
            raise self._error

    async def send_all(self, data) -> None:
        await self.wait_send_all_might_not_block()
        if self.other._error is not None and self._refused:
            raise trio.BrokenResourceError
        self._refused = self.other._error is not None
        if data:
            self._send(bytes(data))

    async def send_eof(self) -> None:
        await self.wait_send_all_might_not_block()
        self._send(b"")

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        while self._error is None:
            due, data = self._coming[0] if self._coming else (math.inf, b"")
            if due > trio.current_time():
                with trio.move_on_at(due):
                    await self._changed.park()
            elif max_bytes is not None and len(data) > max_bytes:
                self._coming[0] = due, data[max_bytes:]
                return data[:max_bytes]
            else:
                return self._coming.popleft()[1] if data else b""
        raise self._error

    async def aclose(self) -> None:
        self._send(b"")
        self.fail(trio.ClosedResourceError)
        await trio.lowlevel.checkpoint()
