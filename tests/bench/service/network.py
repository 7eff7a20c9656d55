"""Puts a distance between the processes of this machine: relays that hold back what they carry.

The network has no loss and no limit of bandwidth. The relays wait by `select`, whose timeout is finer than the
millisecond of an event loop.
"""

import multiprocessing
import select
import socket
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from statistics import quantiles
from typing import Any

HERE = "127.0.0.1"
_PINGS = 100
_spawner = multiprocessing.get_context("spawn")


class Network:
    """Relays that add `delay_s` to each round trip, and end with `stack`."""

    def __init__(self, stack: ExitStack, delay_s: float) -> None:
        self._stack = stack
        self._one_way_s = _spawner.RawValue("d", delay_s / 2)

    def to(self, port: int) -> int:
        """A new port that leads to `port` through this network."""
        with socket.create_server((HERE, 0)) as entrance:
            relay = _spawner.Process(target=_relay, args=(entrance, port, self._one_way_s), daemon=True)
            relay.start()
            self._stack.callback(relay.kill)
            return entrance.getsockname()[1]

    @contextmanager
    def stretched(self, round_trip_s: float) -> Iterator[None]:
        """Give all connections this longer round trip during the block."""
        usual_s = self._one_way_s.value
        self._one_way_s.value = round_trip_s / 2
        try:
            yield
        finally:
            self._one_way_s.value = usual_s


def delay_for(round_trip_s: float) -> float:
    """The delay with which a ping takes about `round_trip_s`. The relay's own work is part of that time."""
    return max(0, 2 * round_trip_s - quantiles(pings_s(round_trip_s))[0])  # a busy moment must not count


def pings_s(delay_s: float) -> list[float]:
    """The times of some round trips through a network with this delay."""
    times = []
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server((HERE, 0)))
        port = Network(stack, delay_s).to(server.getsockname()[1])
        client = stack.enter_context(socket.create_connection((HERE, port)))
        echo = stack.enter_context(server.accept()[0])
        for _ in range(_PINGS):
            time.sleep(0.005)  # as between requests, so the relay has to wake up
            began_s = time.perf_counter()
            for sender, receiver in (client, echo), (echo, client):
                sender.send(b".")
                receiver.recv(1)
            times.append(time.perf_counter() - began_s)
    return times


def _relay(entrance: socket.socket, port: int, one_way_s: Any) -> None:
    partners: dict[socket.socket, socket.socket] = {}  # for each end that may still send, the end that gets it
    on_the_way: deque[tuple[float, socket.socket, bytes]] = deque()
    while True:
        wait_s = max(0, on_the_way[0][0] - time.monotonic()) if on_the_way else None
        for end in select.select([entrance, *partners], [], [], wait_s)[0]:
            if end is entrance:
                partners.update(_connected(entrance, port))
                continue
            data = b""
            with suppress(OSError):
                data = end.recv(1 << 18)
            on_the_way.append((time.monotonic() + one_way_s.value, partners[end], data))
            if not data:
                del partners[end]
        while on_the_way and on_the_way[0][0] <= time.monotonic():
            _, end, data = on_the_way.popleft()
            with suppress(OSError):
                end.sendall(data) if data else end.shutdown(socket.SHUT_WR)


def _connected(entrance: socket.socket, port: int) -> dict[socket.socket, socket.socket]:
    """The two ends of the next connection, each with its partner. It is empty if nothing listens at `port`."""
    caller = entrance.accept()[0]
    try:
        called = socket.create_connection((HERE, port))
    except OSError:
        caller.close()
        return {}
    for end in caller, called:
        end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return {caller: called, called: caller}
