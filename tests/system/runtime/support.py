"""Pods on loopback addresses, and a relay that stands for a virtual IP or for distance."""

import queue
import socket
import threading
import time
from collections.abc import Callable
from contextlib import suppress


class Relay:
    """Passes each connection on to the address that `choose` returns, with `delay_s` in each direction."""

    def __init__(self, choose: Callable[[], str], delay_s: float = 0.0) -> None:
        self._choose, self._delay_s = choose, delay_s
        self._server = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._server.getsockname()[1]}"
        _spawn(self._accept)

    def close(self) -> None:
        with suppress(OSError):
            self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                _spawn(self._serve, self._server.accept()[0], self._choose())

    def _serve(self, caller: socket.socket, target: str) -> None:
        host, port = target.split(":")
        with suppress(OSError), caller, socket.create_connection((host, int(port))) as callee:
            back = _spawn(self._copy, callee, caller)
            self._copy(caller, callee)
            back.join()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        chunks: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
        writer = _spawn(_deliver, chunks, sink)
        with suppress(OSError):
            while data := source.recv(65_536):
                chunks.put((time.monotonic() + self._delay_s, data))
        chunks.put((0.0, b""))
        writer.join()


def _deliver(chunks: queue.SimpleQueue[tuple[float, bytes]], sink: socket.socket) -> None:
    with suppress(OSError):
        for due, data in iter(chunks.get, (0.0, b"")):
            time.sleep(max(0.0, due - time.monotonic()))
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


def _spawn(work: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread
