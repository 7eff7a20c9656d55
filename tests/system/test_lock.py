"""`Node.lock` has one holder at a time, in threads and event loops, and no way out of its block keeps it."""

from __future__ import annotations

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from crdtcache import LockError, LockNotOwnedError, Node, WouldBlock
from tests.waiting import LIMIT_S


@pytest.fixture(scope="module")
def nodes():
    """Two replicas and a follower."""
    with Node(listen="127.0.0.1:0") as first:
        seeds = [first.status()["address"]]
        with Node(seeds, listen="127.0.0.1:0") as second, Node(seeds, follow=True) as follower:
            assert all(node.wait_ready(LIMIT_S, min_peers=1) for node in (second, follower, first))
            yield first, second, follower


def test_threads_and_tasks_of_all_nodes_take_turns(nodes):
    turns = []

    async def task(lock):
        async with lock:
            turns.append("in")
            await asyncio.sleep(0.002)
            turns.append("out")

    async def tasks(lock):
        await asyncio.gather(task(lock), task(lock))

    def work(node):
        lock = node.lock("turns", timeout=LIMIT_S)
        with lock:
            turns.append("in")
            time.sleep(0.002)
            turns.append("out")
        asyncio.run(tasks(lock))

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, nodes * 2))
    assert turns == ["in", "out"] * 18


@pytest.mark.parametrize("after_s", [0, 0.0003, 0.002, 0.05])
@pytest.mark.parametrize("place", [1, 2])
def test_a_cancelled_task_frees_the_lock(nodes, place, after_s):
    async def hold(sleep):
        async with nodes[place].lock("cancelled", ttl="1h"):
            await sleep(3_600)

    async def in_asyncio():
        async with asyncio.timeout(after_s):
            await hold(asyncio.sleep)

    async def in_trio():
        with trio.fail_after(after_s):
            await hold(trio.sleep)

    for run in lambda: asyncio.run(in_asyncio()), lambda: trio.run(in_trio):
        with pytest.raises((TimeoutError, trio.TooSlowError)):
            run()
        with nodes[0].lock("cancelled", timeout=LIMIT_S):
            assert nodes[0].ttl("cancelled") <= 60


def test_a_node_that_runs_in_the_callers_trio_loop_can_lock(nodes):
    async def main():
        async with Node([nodes[0].status()["address"]], listen="127.0.0.1:0") as node:
            assert await node.aready(LIMIT_S)
            async with node.lock("trio"):
                assert "trio" in node
            assert "trio" not in node

    trio.run(main)


def test_a_held_lock_is_refused_after_the_timeout():
    cache = Node(listen=None)
    with cache.lock("a"), pytest.raises(LockError, match="held elsewhere"), cache.lock("a", timeout=0):
        pytest.fail("two holders")
    assert "a" not in cache


def test_a_lost_lock_is_reported_and_stays_with_its_next_holder():
    cache = Node(listen=None)
    with pytest.raises(LockNotOwnedError), cache.lock("a"):
        cache["a"] = "next"
    assert cache["a"] == "next"


def test_the_error_of_the_block_goes_before_that_of_a_lost_lock():
    cache = Node(listen=None)
    with pytest.raises(ZeroDivisionError), cache.lock("a"):
        divmod(cache.delete("a"), 0)


def test_a_plain_with_is_refused_in_an_event_loop():
    async def main():
        with Node(listen=None).lock("a"):
            pytest.fail("it would block")

    with pytest.raises(WouldBlock, match="async with"):
        asyncio.run(main())


def test_a_closed_follower_grants_no_held_lock_and_no_used_code(nodes):
    with Node([nodes[0].status()["address"]], follow=True) as follower:
        assert follower.wait_ready(LIMIT_S)
        assert follower.add("used code", True, "1h", confirm="region", timeout=LIMIT_S)
    assert not follower.add("used code", True, "1h", confirm="region")
    with nodes[0].lock("held"), pytest.raises(LockError, match="closed"), follower.lock("held"):
        pass


def test_a_follower_that_was_never_started_decides_alone(nodes, caplog):
    follower = Node([nodes[0].status()["address"]], follow=True)
    assert [follower.add("own code", True, "1h", confirm="region") for _ in range(2)] == [True, False]
    with follower.lock("own"), pytest.raises(LockError), follower.lock("own", timeout=0):
        pass
    assert "own" not in follower
    assert "a bug" not in caplog.text
