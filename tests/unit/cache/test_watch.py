"""Events to iterate over: in a thread, in trio, in asyncio; a slow reader loses the oldest and is told how many."""

import asyncio
import gc
import sys
import threading
import weakref

import pytest
import trio

from crdtcache.errors import WouldBlock
from crdtcache.node import Node

both_loops = pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])


@pytest.fixture
def node():
    return Node()


def test_a_thread_takes_what_comes_until_the_watch_is_closed(node):
    seen = []
    watch = node.watch("set", "deleted", prefix="user:")
    taker = threading.Thread(target=lambda: seen.extend((event.kind, event.key) for event in watch))
    taker.start()
    node["user:1"] = 1
    node["other"] = 1
    del node["user:1"]
    while len(seen) < 2:
        taker.join(0.005)
    node["user:2"] = 2
    watch.close()
    watch.close()
    node["user:3"] = 3
    taker.join(10)
    assert not taker.is_alive()
    assert seen == [("set", "user:1"), ("deleted", "user:1"), ("set", "user:2")]


def test_what_happened_before_the_first_poll_is_there(node):
    with node.watch() as watch:
        node["a"] = 1
        assert next(watch).key == "a"
    assert list(watch) == []


def test_a_full_buffer_drops_the_oldest_and_counts(node):
    watch = node.watch("set", buffer=3)
    node.update({i: i for i in range(10)})
    watch.close()
    assert [(event.kind, event.key, event.count) for event in watch] == [
        ("lost", None, 7),
        ("set", 7, 0),
        ("set", 8, 0),
        ("set", 9, 0),
    ]
    assert watch.dropped == 7
    with pytest.raises(ValueError, match="buffer=0"):
        node.watch(buffer=0)
    with pytest.raises(ValueError, match="sett"):
        node.watch("sett")


@both_loops
def test_a_task_takes_what_other_threads_write(node, run):
    async def main():
        seen = []
        with node.watch("set") as watch:
            writer = threading.Timer(0.02, lambda: node.update({i: i for i in range(50)}))
            writer.start()
            async for event in watch:
                seen.append(event.key)
                if len(seen) == 50:
                    break
            writer.join()
        assert [event async for event in watch] == []
        return seen

    assert run(main) == list(range(50))


@both_loops
def test_closing_ends_a_task_that_waits(node, run):
    async def main():
        watch = node.watch()
        threading.Timer(0.02, watch.close).start()
        return [event async for event in watch]

    assert run(main) == []


@both_loops
def test_a_loop_is_not_blocked(node, run):
    async def main():
        with pytest.raises(WouldBlock, match="async for"):
            next(node.watch())

    run(main)


def test_a_cancelled_taker_loses_no_event(node):
    async def main():
        watch = node.watch()
        with trio.move_on_after(0.01):
            await watch.__anext__()
        node["a"] = 1
        assert (await watch.__anext__()).key == "a"
        assert watch._wakers == []

    trio.run(main)


def test_a_watch_that_nobody_has_any_more_takes_no_events(node):
    for number in range(10):
        for event in keys_of(node, number):
            assert event.key == number
            break
    node["last"] = 1
    assert len(node._assembly.state.subscriptions._all) == 0
    assert not node._assembly.state.listening


def keys_of(node, number):
    watch = node.watch("set")
    node[number] = 1
    return watch


def test_a_task_that_waits_keeps_its_watch(node):
    async def main():
        seen = asyncio.Event()

        async def listen():
            async for _ in node.watch("set"):
                seen.set()

        tasks = [weakref.ref(asyncio.create_task(listen()))]
        await asyncio.sleep(0.01)
        gc.collect()
        node["a"] = 1
        await asyncio.wait_for(seen.wait(), 10)
        assert tasks[0]().cancel()

    asyncio.run(main())


def test_each_of_many_watches_gets_its_event_and_costs_the_same():
    def calls_for(count):
        node, calls = Node(listen=None, control=False), []
        sys.setprofile(lambda *_: calls.append(0))
        try:
            watches = [node.watch("set", prefix=f"room:{number}:") for number in range(count)]
            for number, watch in enumerate(watches):
                node[f"room:{number}:a"] = 1
                assert next(iter(watch)).key == f"room:{number}:a"
                watch.close()
        finally:
            sys.setprofile(None)
        return len(calls)

    assert calls_for(1_000) < 12 * calls_for(100)
