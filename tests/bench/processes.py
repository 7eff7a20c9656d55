"""Other processes for a benchmark, and their CPU time."""

import multiprocessing
import os
import secrets
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

from crdtcache import Node
from tests.ports import free_port

TIMEOUT_S = 120

Clock = Callable[[], float]


def new_cluster(**settings: Any) -> dict[str, Any]:
    """The arguments of nodes that know only each other. Their links have TLS."""
    peers = [f"127.0.0.1:{free_port()}"]
    return {"peers": peers, "cluster": secrets.token_hex(4), "secret": secrets.token_urlsafe(32), **settings}


def joined(settings: dict[str, Any], *, first: bool = False) -> Node:
    """A started node. Unless it is the `first`, it is ready."""
    node = Node(listen=settings["peers"][0] if first else f"127.0.0.1:{free_port()}", **settings).start(TIMEOUT_S)
    assert first or node.wait_ready(TIMEOUT_S)
    return node


def _serve(pipe: Any, settings: dict[str, Any], first: bool) -> None:
    node = joined(settings, first=first)
    with suppress(EOFError):
        while True:
            function, arguments = pipe.recv()
            pipe.send(function(node, *arguments))
    os._exit(0)


def _cpu(_: Node) -> float:
    return time.process_time()


class Member:
    """A process with a node. It is called with a function, which gets that node and the other arguments."""

    def __init__(self, stack: ExitStack, settings: dict[str, Any], *, first: bool = False) -> None:
        context = multiprocessing.get_context("spawn")
        self._pipe, other = context.Pipe()
        process = context.Process(target=_serve, args=(other, settings, first), daemon=True)
        process.start()
        other.close()
        stack.callback(self._pipe.close)
        stack.callback(process.join)
        stack.callback(process.kill)
        self.pid = process.pid
        self.cpu()  # it has joined

    def __call__(self, function: Callable[..., Any], *arguments: object) -> Any:
        self._pipe.send((function, arguments))
        if not self._pipe.poll(TIMEOUT_S):
            raise TimeoutError(function.__name__)
        return self._pipe.recv()

    def cpu(self) -> float:
        return self(_cpu)


def server_clock(client: Any) -> Clock:
    """The CPU seconds of a Redis server."""
    return lambda: sum(client.info("cpu")[f"used_cpu_{kind}"] for kind in ("sys", "user"))
