"""The socket of one Redis client, with the commands and replies that wait on both sides of it."""

from __future__ import annotations

import selectors
import socket
import ssl
from typing import Final

from crdtcache.server.redis.client import Client
from crdtcache.server.redis.protocol import READ_BYTES, Requests

__all__ = ["READ", "WRITE", "ClientSocket"]

READ: Final = selectors.EVENT_READ
WRITE: Final = selectors.EVENT_WRITE
_MOST_UNPARSED: Final = 1 << 26  # bytes of a client that does not read
_LATER: Final = (BlockingIOError, InterruptedError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class ClientSocket:
    """One socket that never blocks. It registers itself with `selector`."""

    __slots__ = (
        "_selector",
        "_tls",
        "blocked",
        "client",
        "events",
        "requests",
        "socket",
        "unparsed",
        "unsent",
        "waiting",
    )

    def __init__(self, sock: socket.socket, client: Client, selector: selectors.BaseSelector) -> None:
        self.socket = sock
        self.client = client
        self.requests = Requests(stranger=client.stranger)
        self.waiting: list[list[bytes]] = []  # commands that have not run yet
        self.unparsed = bytearray()  # later bytes, which arrived while the socket took no replies
        self.unsent = memoryview(b"")
        self.blocked = False  # the socket takes no more bytes for now
        self.events = 0  # that the selector reports
        self._tls = sock if isinstance(sock, ssl.SSLSocket) else None
        self._selector = selector
        self.watch(READ)

    def watch(self, events: int) -> None:
        """Let the selector report these events; 0 for none."""
        if self.events and events:
            self._selector.modify(self.socket, events, self)
        elif events:
            self._selector.register(self.socket, events, self)
        elif self.events:
            self._selector.unregister(self.socket)
        self.events = events

    def read(self) -> bool:
        """Parse what has arrived into `waiting`. Returns False if the client has gone."""
        try:
            data = self.socket.recv(READ_BYTES)
            self.waiting = self.requests.feed(data)
            while self._tls is not None and data and self._tls.pending():
                data = self.socket.recv(READ_BYTES)
                self.waiting += self.requests.feed(data)
        except _LATER:
            return True
        except OSError:
            return False
        return bool(data)

    def hold(self) -> None:
        """Take bytes of a client that takes no replies. Most clients send a whole pipeline before they read one."""
        try:
            data = self.socket.recv(READ_BYTES)
        except _LATER:
            return
        except OSError:
            data = b""
        self.unparsed += data
        if not data or self.client.stranger or len(self.unparsed) > _MOST_UNPARSED:
            self.watch(WRITE)

    def parse_rest(self) -> None:
        """Parse the bytes that `hold` took, until there are commands in `waiting`."""
        unparsed, requests = self.unparsed, self.requests
        while (unparsed or requests.paused) and not self.waiting and not requests.fault:
            self.waiting = requests.feed(bytes(unparsed[:READ_BYTES]))
            del unparsed[:READ_BYTES]

    def flush(self) -> bool:
        """Send what the socket takes now. Returns False if the connection is to be closed."""
        client = self.client
        if client.out and not self.unsent:
            self.unsent = memoryview(b"".join(client.out))
            client.out.clear()
        if self.unsent:
            try:
                self.unsent = self.unsent[self.socket.send(self.unsent) :]
            except _LATER:
                pass
            except OSError:
                return False
        blocked = bool(self.unsent or client.out)
        if blocked != self.blocked:
            self.blocked = blocked
            self.watch(READ | WRITE if blocked else READ)
        return blocked or not client.closing
