"""A node with a port for Redis clients, and a connection that shows each reply as Python objects."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import hiredis

from crdtcache import Node
from crdtcache.core.clock import COUNTER_BITS
from crdtcache.core.entry import GHOST, Entry, Key, Value


@contextmanager
def door(**arguments: Any) -> Iterator[tuple[Node, int]]:
    """A running node without peers, and its port for Redis clients."""
    with Node(**{"listen": None, "resp": "127.0.0.1:0", **arguments}) as node:
        yield node, port_of(node)


def port_of(node: Node) -> int:
    """The port of `node` for Redis clients."""
    return int(node.status()["resp"].rpartition(":")[2])


def hear(node: Node, key: Key, state: int = GHOST, value: Value = (40_000, 0), *, ago_ms: int = -1) -> None:
    """Another node has written `key`. By default it is a large value, which is still on its way."""
    reading = node._assembly.state.clock.reading()
    stamp = reading.wall_ms - ago_ms << COUNTER_BITS
    entry: Entry = (stamp, 1, stamp, 1, 0, stamp, state, value)
    with node._assembly.state.lock:
        node._assembly.roles.replica.map.offer(key, entry, reading, None)


class Peer:
    """A client of `port`. Errors are `hiredis.ReplyError`; a closed connection is the reply "closed"."""

    def __init__(self, port: int, protocol: int = 2, wrap: Any = None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        if wrap is not None:
            self.socket = wrap(self.socket)
        self._reader = hiredis.Reader(notEnoughData=Ellipsis)
        if protocol == 3:
            assert self.ask("HELLO", 3)[b"proto"] == 3

    def __enter__(self) -> Peer:
        return self

    def __exit__(self, *_: object) -> None:
        self.socket.close()

    def send(self, *commands: list[bytes]) -> None:
        self.socket.sendall(b"".join(map(encoded, commands)))

    def read(self) -> Any:
        """The next reply or message."""
        while (reply := self._reader.gets()) is Ellipsis:
            try:
                data = self.socket.recv(65_536)
            except ConnectionResetError:
                data = b""
            if not data:
                return "closed"
            self._reader.feed(data)
        return reply

    def ask(self, *parts: object) -> Any:
        """The reply to one command."""
        self.send([part if isinstance(part, bytes) else str(part).encode() for part in parts])
        return self.read()

    def ask_all(self, commands: list[list[bytes]]) -> list[Any]:
        """The replies to commands that are sent together."""
        self.send(*commands)
        return [self.read() for _ in commands]


def encoded(parts: list[bytes]) -> bytes:
    """A command in the bytes of the protocol."""
    return b"*%d\r\n%b" % (len(parts), b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts))
