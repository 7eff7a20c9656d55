"""Puts a worker into each state in virtual time, makes calls there, and records what each call has done.

The first worker of the first host makes the calls. The second one stores the entries before, and reads them afterwards.
"""

import asyncio
import inspect
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import pytest

from crdtcache import CounterError, LockError, NoAnswer, Version
from crdtcache.assembly import Assembly
from crdtcache.contrib.sessions import SessionEnded
from crdtcache.testing import Simulation, sleep
from crdtcache.testing.virtual.scheduler import current
from tests.system.outages.calls import SUBJECTS, Call

HOST = "node-1"
RAISES = "raises"


class Host:
    """The simulated host of the calls, and the faults of its replica."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.starts_at_s = 0.0  # until then, a new replica reads its folder

    def call(self, handler: Callable[..., Any], *arguments: object, worker: int = 0) -> Any:
        return self.sim.call(handler, *arguments, at=HOST, worker=worker)

    def healthy(self, _lasts_s: float) -> None:
        """Leave the replica alone."""

    def killed(self, lasts_s: float) -> None:
        """Kill the replica. Its successor answers only after `lasts_s`."""
        self.starts_at_s = self.sim.now + lasts_s
        self.sim.fault("kill", HOST, lasts_s, process="replica")
        sleep(0.01)

    def stalled(self, lasts_s: float) -> None:
        self.sim.fault("stall", HOST, lasts_s, process="replica")

    def loading(self, lasts_s: float) -> None:
        """Kill the replica. Its successor answers with the entries of its disk, and waits for the other host."""
        self.sim.fault("pause", "node-2", lasts_s)
        self.sim.fault("kill", HOST, lasts_s, process="replica")
        sleep(0.01)

    def slow_link(self, lasts_s: float) -> None:
        """Kill the replica, so that the worker follows the other host, with a round trip of 100 ms."""
        self.sim.fault("delay", HOST, lasts_s, by=0.05)
        self.killed(lasts_s)
        sleep(1.5)

    def full_queue(self, lasts_s: float) -> None:
        """Kill the replica, and write until the smallest value is refused. That takes 20 seconds."""
        self.killed(20 + lasts_s)
        self.call(_fill_queue)


def _fill_queue(cache: Any) -> None:
    for size in (200_000, 1):
        with suppress(NoAnswer):
            for _ in range(10_000):
                cache.set("filler", "x" * size)  # one key, so that no other is evicted afterwards


@contextmanager
def host_for(state: str) -> Iterator[Host]:
    """A host with two workers and a disk. It has a neighbour only if `state` needs one."""
    build = Assembly.__init__

    def build_slowly(*arguments: Any, **named: Any) -> None:
        if current().process.kind == "replica":
            sleep(max(0.0, host.starts_at_s - sim.now))
        build(*arguments, **named)

    hosts = 2 if state in ("loading", "slow_link") else 1
    sim = Simulation(lambda cache: cache, hosts, workers=2, one_copy_per_host="process", path="data", max_bytes="4MB")
    host = Host(sim)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Assembly, "__init__", build_slowly)
        with sim:
            yield host


class Cell(NamedTuple):
    """What one call has done: its result or RAISES, its time, and its entry before the outage and after it."""

    result: object
    took_s: float
    before: object
    after: object


def _plain(result: object) -> object:
    """The part of a result that is the same in two runs."""
    if isinstance(result, Version):
        return "a version"
    if isinstance(result, Iterator) or type(result).__name__ in ("KeysView", "Values", "Items"):
        return [*result]
    if type(result) is tuple:
        return [*map(_plain, result)]
    if isinstance(result, float):
        return result > 0
    if hasattr(result, "ok"):
        return result.ok
    is_simple = result is None or isinstance(result, int | bytes | list | dict)
    return result if is_simple else getattr(result, "value", type(result).__name__)


def _make(call: Call, it: Any) -> tuple[object, float]:
    async def finish(result: Any) -> object:
        return await result

    began_s = time.monotonic()
    try:
        result = call.run(it, call.key)
        result = _plain(asyncio.run(finish(result)) if inspect.isawaitable(result) else result)
    except NoAnswer, LockError:
        result = RAISES
    except (KeyError, ValueError, CounterError, SessionEnded) as error:  # the answers for a missing key
        result = type(error).__name__
    return result, time.monotonic() - began_s


def _read(cache: Any, calls: Sequence[Call]) -> list[object]:
    assert cache.wait_ready(60)
    return [SUBJECTS[call.subject].read(cache, call.key) for call in calls]


def _fill(cache: Any, calls: Sequence[Call]) -> list[object]:
    for call in calls:
        (call.fill or SUBJECTS[call.subject].fill)(cache, call.key)
    assert cache.wait_replicated(to="region")
    return _read(cache, calls)


def prepare(cache: Any, calls: Sequence[Call]) -> list[Callable[[Any], tuple[object, float]]]:
    """A handler for each call. An adapter has made its first use, so that it no longer waits for the start."""

    def handler_of(call: Call) -> Callable[[Any], tuple[object, float]]:
        it = SUBJECTS[call.subject].make(cache, call.key)
        if (first_use := getattr(it, "_first_use", None)) is not None:
            first_use.node()
        elif "limits" in call.subject:
            _make(call._replace(run=lambda storage, key: storage.get(f"{key}-absent")), it)
        return lambda _: _make(call, it)

    return [*map(handler_of, calls)]


def cells(state: str, lasts_s: float, calls: Sequence[Call], *, in_turn: bool = False) -> dict[str, Cell]:
    """Make all `calls` at the start of an outage, or else `in_turn`."""
    with host_for(state) as host:
        before = host.call(_fill, calls, worker=1)
        handlers = host.call(prepare, calls)
        sleep(1)  # for the disk
        getattr(host, state)(lasts_s)
        if in_turn:
            outcomes = [*map(host.call, handlers)]
            host.sim.settle()
        else:
            requests = [host.sim.request(each, at=HOST, worker=0) for each in handlers]
            host.sim.settle()
            outcomes = [request.result for request in requests]
        after = host.call(_read, calls, worker=1)
    return {
        str(call): Cell(*each, old, new) for call, each, old, new in zip(calls, outcomes, before, after, strict=True)
    }
