"""Makes the calls of one row of the table, in the worker process of one side."""

import asyncio
import gc
import time
from collections.abc import Callable
from functools import cache, partial
from itertools import count, cycle, islice
from statistics import median
from typing import Any

from tests.bench.calls import interfaces
from tests.bench.calls.interfaces import Side
from tests.bench.calls.table import INTERFACES

_names = (f"item{number}" for number in count())
_runner = asyncio.Runner()
_arguments: list[str] = []  # of the prepared calls


@cache
def _built(interface: str, side: Side) -> Any:
    return INTERFACES[interface][0](side)


def _call_each(interface: str, side: Side, call: Callable[..., Any], arguments: list[str]) -> list[tuple[Any, float]]:
    """The result and the seconds of a call with each argument."""
    bound = partial(call, _built(interface, side))

    def timed(argument: str) -> tuple[Any, float]:
        began_s = time.perf_counter()
        return bound(argument), time.perf_counter() - began_s

    async def awaited(argument: str) -> tuple[Any, float]:
        began_s = time.perf_counter()
        return await bound(argument), time.perf_counter() - began_s

    async def in_turn() -> list[tuple[Any, float]]:
        return [await awaited(each) for each in arguments]

    is_async = INTERFACES[interface][0] is interfaces.async_node
    return _runner.run(in_turn()) if is_async else list(map(timed, arguments))


def prepare(interface: str, name: str, side: Side) -> None:
    """Store what the calls need, and warm up."""
    call = INTERFACES[interface][1][name]
    if not side.is_ours:
        _built("`Node`", side).client.flushall()
    names = [next(_names) for _ in range(call.names or call.count + 1)]
    if call.given is not None:
        given = _call_each(interface, side, call.given, names)
        names = [result if isinstance(result, str) else each for each, (result, _) in zip(names, given, strict=True)]
    _call_each(interface, side, call.run, names * 2 if call.names else names[-1:])
    _arguments[:] = islice(cycle(names), call.count)
    gc.collect()
    gc.freeze()


def run(interface: str, name: str, side: Side) -> float:
    """Make the prepared calls, and return the median of their seconds."""
    call = INTERFACES[interface][1][name]
    results = _call_each(interface, side, call.run, _arguments)
    assert not call.finds or all(result for result, _ in results), f"{name} has found nothing"
    return median(seconds for _, seconds in results)
