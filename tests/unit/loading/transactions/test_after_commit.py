"""A saved value is stored after its commit and checked a second later, and a cancelled writer invalidates again."""

import asyncio
from types import SimpleNamespace

import pytest

import crdtcache
from crdtcache.loading.transactions import after_commit, cancellations
from tests import delayed_calls
from tests.memory import MemoryCluster
from tests.unit.loading.test_fills import elsewhere
from tests.unit.loading.transactions.support import READ, WRITE, begun, reloading
from tests.waiting import eventually


class Due(list):
    """The calls that another thread would make in a second."""

    def run(self):
        calls, self[:] = [*self], []
        for call in calls:
            call()


@pytest.fixture
def due(monkeypatch):
    yield delayed_calls.catch(monkeypatch, Due())
    after_commit.last_saves.clear()


@pytest.fixture
def pair(due):
    with MemoryCluster(2) as cluster:
        yield cluster
        due.run()


def save(cache, meanwhile=bool, key="price"):
    cache.writes(key, ttl=60)(lambda: (meanwhile(), "new")[1])()


@pytest.mark.parametrize(
    ("make", "at_once"),
    [
        (tuple, "new"),
        (lambda: [reloading()], "new"),
        (lambda: [begun(WRITE, autocommits=True)], "new"),
        (lambda: [begun(autocommits=True, is_dirty=lambda: True)], None),
        (lambda: [begun(READ)], None),
        (lambda: [begun(WRITE)], None),
    ],
    ids=["none", "reload", "autocommit", "unflushed", "read", "write"],
)
def test_a_save_waits_only_for_a_transaction_that_may_hold_its_write(cache, due, make, at_once):
    cache["price"] = "old"
    transactions = make()
    save(cache)
    assert elsewhere(cache.get, "price") == at_once
    for each in transactions:
        each.end(committed=True)
    assert cache["price"] == "new"
    assert due == []  # a node without peers has nothing to check


@pytest.mark.parametrize("has_transaction", [False, True])
def test_a_save_that_another_change_has_overlapped_deletes_its_key(cache, has_transaction):
    transactions = [begun(WRITE)] * has_transaction
    save(cache, lambda: elsewhere(cache.set, "price", "other"))
    for each in transactions:
        each.end(committed=True)
    assert "price" not in cache


@pytest.mark.parametrize("is_regional", [False, True])
def test_a_save_that_cannot_be_stored_leaves_no_older_value(cache, clock, is_regional):
    price = cache.cached(key="price", regional=is_regional, tags=["shop"])(lambda: "old")
    price()
    save(cache, lambda: clock.tick(0 if is_regional else 5))
    assert price.peek() is crdtcache.MISSING


def test_the_first_save_makes_the_exit_wait_for_its_check(pair, monkeypatch):
    hooks = []
    monkeypatch.setattr(after_commit, "at_exit", hooks.append)
    save(pair[0])
    save(pair[0])
    assert hooks == [after_commit._finish_at_exit]


def test_the_rollback_of_a_write_after_a_reload_deletes_what_was_saved_in_it(cache):
    transaction = reloading()
    save(cache)
    transaction.note(WRITE)
    transaction.end(committed=False)
    assert "price" not in cache


@pytest.mark.parametrize(("when", "left"), [("never", "new"), ("during", None), ("after", "other")])
def test_the_check_deletes_a_key_that_another_node_has_changed_during_the_save(pair, due, when, left):
    def change():
        pair.advance("5ms")
        elsewhere(pair[1].set, "price", "other")
        pair.advance("5ms")

    pair.latency("100ms")
    save(pair[0], change if when == "during" else bool)
    if when == "after":
        change()
    pair.advance("1s")
    due.run()
    assert pair[0].get("price") == left


def test_the_check_deletes_a_value_that_has_replaced_the_saved_one_without_a_change(pair, due):
    price = pair[0].cached(key="price", ttl=60)(lambda: "loaded")
    save(pair[0])
    pair[0].evict("price")
    pair[0].expire("price", 0.001)
    pair.advance("5ms")
    assert price() == "loaded"
    due.run()
    assert "price" not in pair[0]


def test_a_close_waits_for_the_check_of_the_last_save_only_beside_a_peer(pair, due):
    def waits(node=pair[0]):
        return [*after_commit.finish_checks(node._assembly.state.waiters)]

    assert not waits()
    save(pair[0], key="first")
    save(pair[0], key="last")
    due.pop(0)()
    [wait] = waits()
    assert not wait._done()
    due.run()
    assert wait._done()
    assert not waits()
    with crdtcache.Node(listen=None, control=False) as lone:
        save(lone)
        assert not waits(lone)


def test_later_calls_come_in_order_after_their_delay_and_despite_an_error(monkeypatch, caplog):
    monkeypatch.setattr(after_commit, "DELAY_S", 0.02)
    rechecks, times = after_commit._Rechecks(), []
    began = after_commit.now()
    rechecks.add(lambda: 1 / 0)
    for count in 1, 2:
        rechecks.add(lambda: times.append(after_commit.now()))
        eventually(lambda count=count: len(times) == count and not rechecks._running.locked())
    assert times[0] >= began + 0.02
    assert "a delayed check" in caplog.text


@pytest.mark.parametrize("has_another_thread", [False, True])
def test_a_call_that_comes_while_the_thread_ends_is_made_by_one_thread(has_another_thread):
    rechecks, calls = after_commit._Rechecks(), []
    late = [(0, lambda: calls.append("late"))]

    def release():
        if late:
            rechecks._due.append(late.pop())

    rechecks._running = SimpleNamespace(release=release, acquire=lambda blocking: not has_another_thread)
    rechecks._run()
    assert calls == ([] if has_another_thread else ["late"])


def caused_by(cause):
    error = OSError()
    error.__cause__ = cause
    cause.__context__ = error  # a cycle
    return error


@pytest.mark.parametrize(
    ("error", "is_repeated"),
    [
        (TimeoutError(), True),
        (asyncio.CancelledError(), True),
        (caused_by(TimeoutError()), True),
        (ExceptionGroup("", [TimeoutError()]), True),
        (caused_by(ValueError()), False),
    ],
    ids=repr,
)
def test_a_cancelled_writer_invalidates_again_after_twice_as_long_each_time(due, error, is_repeated):
    seconds, second = [], 0
    cancellations.repeat_if_cancelled(error, lambda: seconds.append(second))
    while due and second < 200:
        second += 1
        due.run()
    assert (seconds, second) == (([1, 2, 4, 8, 16, 32, 64], 64) if is_repeated else ([], 0))
