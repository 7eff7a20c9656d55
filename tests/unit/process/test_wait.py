"""Waits of a node end in time, also where a test has frozen the clocks."""

import _thread
import asyncio
import time

import pytest

from crdtcache.node import Node
from crdtcache.process import wait
from crdtcache.process.wait import await_until, now, wait_until


@pytest.fixture
def frozen(monkeypatch):
    """As freezegun does it: each function of `time` returns the same moment for ever."""
    stopped = time.monotonic()
    for name in ("time", "monotonic", "perf_counter"):
        monkeypatch.setattr(time, name, lambda: stopped)


def test_a_wait_returns_as_soon_as_it_is_done():
    looks = []
    assert wait_until(lambda: bool(looks) or looks.append(1), timeout=5)
    assert wait_until(lambda: True, timeout=0)
    assert not wait_until(lambda: False, timeout=0)


def test_waits_end_while_the_clocks_are_frozen(frozen):
    node = Node(["127.0.0.1:1"], thread=False)
    began = now()
    assert not node.wait_ready(timeout=0.05)
    assert not node.wait_replicated(timeout=0.05).ok
    assert not node.wait_seen("0000000000000001-0000000000000001", timeout=0.05)
    assert now() - began < 5


def test_awaits_end_while_the_clocks_are_frozen(frozen):
    node = Node(["127.0.0.1:1"], thread=False)
    assert not asyncio.run(node.aready(timeout=0.05))


def wait_in_tasks(number: int, most_s: float) -> int:
    """The greatest number of threads while so many tasks wait in vain."""
    threads = []

    async def main():
        waits = [await_until(lambda: threads.append(_thread._count()), most_s) for _ in range(number)]
        assert not any(await asyncio.gather(*waits))

    asyncio.run(main())
    return max(threads)


def test_one_thread_wakes_all_tasks():
    before = _thread._count()
    assert wait_in_tasks(100, 0.2) <= before + 1


def test_a_task_can_wait_although_the_system_gives_no_thread(monkeypatch):
    def fails(*_):
        raise RuntimeError("can't start new thread")

    async def main():
        others = asyncio.create_task(asyncio.sleep(0.01))
        return await await_until(others.done, 5)

    monkeypatch.setattr(wait, "_alarms", [wait._Alarm()])
    monkeypatch.setattr(_thread, "start_new_thread", fails)
    assert asyncio.run(main())
