"""When the thread of a mirror waits, tries again and ends. Most tests run its loop themselves, without real time."""

import threading
from functools import partial
from queue import Empty

import pytest
import trio
import trio.testing

from crdtcache import NoAnswer, WouldBlock
from crdtcache.cache.events.event import Event
from crdtcache.loading.namespaces import mirrored_table, mirroring
from crdtcache.loading.namespaces.mirrored_table import Feed
from crdtcache.process.wait import StartOnUse
from tests.unit.test_mirroring import cache, steps  # noqa: F401 - fixtures
from tests.waiting import LIMIT_S

# ruff: noqa: F811


class Thread:
    """Runs the loop of a mirror's thread. One of the `actions` happens during each wait, and then the block ends."""

    def __init__(self, steps, *actions):
        self.timeouts = []
        self.tables = []  # after each update
        self._steps = steps
        self._actions = [*actions, steps.mirror._close]
        self._is_woken = False
        steps.mirror._signals = self
        steps.mirror._in_place = self._apply
        steps.mirror._run(bool)

    def _apply(self, update):
        update()
        self.tables.append(dict.copy(self._steps.table))

    def empty(self):
        return not self._is_woken

    def put(self, _):
        self._is_woken = True

    def get(self, timeout):
        self.timeouts.append(timeout)
        self._actions.pop(0)()
        if not self._is_woken:
            assert timeout is not None, "the thread would sleep for ever"
            self._steps.at_s += timeout
            raise Empty
        self._is_woken = False


def nothing():
    pass


def test_an_idle_thread_sleeps_until_a_change_and_unsubscribes_at_the_end(cache, steps):
    thread = Thread(steps, partial(steps.routes.set, "a", "new"))
    assert (thread.timeouts, thread.tables) == ([None, None], [{"a": "new"}])
    assert not cache._state.subscriptions.hears_changes


def test_a_failed_read_is_repeated_without_a_further_change(steps):
    def write_in_a_silence():
        steps.routes["a"] = "new"
        steps.is_silent = True

    thread = Thread(steps, write_in_a_silence, partial(setattr, steps, "is_silent", False))
    assert (thread.timeouts, thread.tables) == ([None, mirroring._RETRY_S, None], [{"a": "new"}])


@pytest.mark.parametrize(("error", "is_logged"), [(NoAnswer, False), (ZeroDivisionError, True)])
def test_a_failed_comparison_is_repeated_after_a_pause(steps, caplog, error, is_logged):
    reads = steps.routes._reads
    keys = reads.keys
    listings = []

    def fail_once(prefix):
        listings.append(steps.at_s)
        if len(listings) == 1:
            raise error("the listing fails")
        return keys(prefix)

    def lose_a_write():
        reads.keys = fail_once
        steps.routes["a"] = "new"
        steps.lose_events()

    thread = Thread(steps, lose_a_write, partial(steps.routes.set, "b", 1), nothing)
    assert listings == [0, mirroring._RETRY_S]
    assert thread.tables == [{"a": "old", "b": 1}, {"a": "new", "b": 1}]
    assert ("has failed to read its namespace" in caplog.text) is is_logged


@pytest.fixture
def fetching(steps):
    """The mirror will have to wait for the value of "a" when it opens."""
    steps.away["route:a"] = "fetched"
    steps.is_fetching = True
    return steps


def test_a_mirror_opens_without_a_key_that_is_deleted_while_it_waits_for_a_value(fetching):
    fetching.routes["b"] = 1
    thread = Thread(fetching, partial(fetching.routes.delete, "b"), partial(setattr, fetching, "is_fetching", False))
    assert fetching.mirror._table() == {"a": "fetched"}
    assert thread.timeouts == [mirroring._FETCH_POLL_S] * 2 + [None]


def test_a_mirror_does_not_open_if_its_node_closes_while_it_waits_for_a_value(cache, fetching):
    Thread(fetching, cache.close)
    with pytest.raises(NoAnswer, match="cannot read all entries"):
        fetching.mirror._table()


def test_a_mirror_that_cannot_read_one_key_does_not_wait_for_the_others(cache, fetching):
    def write_in_a_silence():
        fetching.routes["b"] = 1
        fetching.is_silent = True

    assert len(Thread(fetching, write_in_a_silence).timeouts) == 1
    with pytest.raises(NoAnswer, match="cannot read all entries"):
        fetching.mirror._table()
    assert not cache._state.subscriptions.hears_changes


def test_a_forked_child_does_not_collect_the_changes_for_the_mirror_of_its_parent(cache, steps):
    steps.mirror._open()
    steps.mirror.after_fork()
    steps.routes["b"] = 1
    assert not cache._state.subscriptions.hears_changes


def test_many_changes_wake_the_thread_once(steps):
    for key in "route:a", "route:b":
        steps.mirror._hear(Event("set", key))
    assert steps.mirror._signals.qsize() == 1


# ---- with the real thread --------------------------------------------------------------------------------------------


def test_a_node_that_waits_for_its_first_use_is_started_by_the_caller_of_a_mirror(cache):
    mirror = cache.namespace("route", pin=True).mirror()
    starters = []

    def start():
        starters.append(threading.current_thread())
        cache._state.driver = None

    cache._state.driver = StartOnUse(start)
    with mirror:
        assert starters == [threading.current_thread()]


def test_the_end_of_an_async_block_ends_the_loops_over_its_changes(cache):
    async def main():
        async with cache.namespace("route", pin=True).mirror() as table:
            pass
        assert table._feed.has_ended
        assert [keys async for keys in table.changes()] == []

    trio.run(main)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_mirror_whose_opening_is_interrupted_leaves_no_thread(cache, monkeypatch, is_async):
    mirror = cache.namespace("route", pin=True).mirror()
    threads = []
    monkeypatch.setattr(mirroring, "start_daemon", lambda run, _: threads.append(threading.Thread(target=run)))

    def interrupt(_):
        raise KeyboardInterrupt

    async def cancelled():
        with trio.move_on_after(0):
            async with mirror:
                pytest.fail("the block has begun before the table was read")

    if is_async:
        trio.run(cancelled)
    else:
        with monkeypatch.context() as patch:
            patch.setattr(threading.Event, "wait", interrupt)
            with pytest.raises(KeyboardInterrupt), mirror:
                pass
    [thread] = threads
    thread.daemon = True
    thread.start()
    thread.join(LIMIT_S)
    assert not thread.is_alive()


# ---- the loops over the changes --------------------------------------------------------------------------------------


def test_a_blocking_loop_is_refused_in_an_event_loop():
    feed = Feed()
    feed.apply({"a": 1})

    async def main():
        with pytest.raises(WouldBlock, match="async for"):
            next(feed.table.changes())

    trio.run(main)


def test_a_blocking_loop_outlasts_a_time_without_changes(monkeypatch):
    feed = Feed()
    changes = feed.table.changes()
    wakers = []

    class Waits(mirrored_table.SimpleQueue):
        def get(self, timeout):
            wakers.append(len(changes._wakers))
            if len(wakers) == 3:
                feed.apply({"a": 1})
            return super().get(block=False)

    monkeypatch.setattr(mirrored_table, "SimpleQueue", Waits)
    assert (next(changes), wakers) == ({"a"}, [1, 1, 1])


def test_two_tasks_that_share_a_loop_get_no_empty_set_and_a_cancelled_one_leaves_nothing():
    feed = Feed()
    changes = feed.table.changes()
    got = []

    async def take():
        got.append(await anext(changes))

    async def main():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(take)
            nursery.start_soon(take)
            await trio.testing.wait_all_tasks_blocked()
            feed.apply({"a": 1})
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    trio.run(main)
    assert (got, changes._wakers) == ([{"a"}], [])
