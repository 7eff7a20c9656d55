"""Other processes for a benchmark, and the CPU time that single calls cost in all of them."""

from __future__ import annotations

import multiprocessing
import os
import secrets
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from statistics import median
from typing import Any, NamedTuple

from crdtcache import Node
from tests.ports import free_port

TIMEOUT_S = 120
PAUSE_S = 0.02  # between two single calls: each has a frame of its own, and finds the processor's caches cold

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


def in_a_loop(call: Callable[[int], object], count: int, *others: Clock, clock: Clock = time.thread_time) -> float:
    """The microseconds of `call(number)` in a tight loop, here and on `others`: the median of five rounds."""
    rounds = []
    for first in range(0, 5 * count, count):
        before = sum(other() for other in others) + clock()
        for number in range(first, first + count):
            call(number)
        rounds.append((clock() + sum(other() for other in others) - before) / count * 1e6)
    return median(rounds)


class Single(NamedTuple):
    """The microseconds of one call that comes alone."""

    #: In the calling thread.
    caller: float
    #: In this whole process, and then on each of the other clocks.
    processes: list[float]


def singly(calls: Sequence[Callable[[int], object]], count: int, *others: Clock) -> list[Single]:
    """The cost of each of `calls`, less what the processes take while idle. The calls take turns, three times."""
    clocks = [time.process_time, *others]

    def spell(call: Callable[[int], object], first: int) -> tuple[float, list[float], float]:
        before, began, inside = [clock() for clock in clocks], time.monotonic(), 0.0
        for number in range(first, first + count):
            time.sleep(PAUSE_S)
            entered = time.thread_time()
            call(number)
            inside += time.thread_time() - entered
        time.sleep(0.05)
        return inside, [clock() - was for clock, was in zip(clocks, before, strict=True)], time.monotonic() - began

    rounds: list[list[list[float]]] = [[] for _ in calls]
    for first in range(0, 3 * count, count):
        empty, idle, idle_s = spell(lambda _: None, first)
        for call, found in zip(calls, rounds, strict=True):
            inside, busy, busy_s = spell(call, first)
            found.append(
                [inside - empty, *(used - rest * busy_s / idle_s for used, rest in zip(busy, idle, strict=True))]
            )
    medians = [[median(column) / count * 1e6 for column in zip(*found, strict=True)] for found in rounds]
    return [Single(caller, processes) for caller, *processes in medians]
