"""`with cache.deferred()`, and the rules that hold for every kind of transaction."""

from __future__ import annotations

import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from crdtcache import MISSING, Node
from crdtcache.loading.transactions import Transaction
from crdtcache.testing import LocalCluster


def elsewhere(function, *arguments):
    return contextvars.Context().run(function, *arguments)


@pytest.fixture
def cache():
    return Node()


@pytest.mark.parametrize(
    "change",
    [
        lambda cache, load: load.invalidate(),
        lambda cache, load: load.cache_clear(),
        lambda cache, load: load.refresh(),
        lambda cache, load: load.put("new"),
        lambda cache, load: cache.invalidate_tags("rows"),
        lambda cache, load: cache.invalidates(load)(lambda: None)(),
        lambda cache, load: cache.writes("row")(lambda: "new")(),
    ],
    ids=["invalidate", "cache_clear", "refresh", "put", "tags", "invalidates", "writes"],
)
def test_a_reader_before_the_commit_leaves_no_old_row(cache, change):
    row = contextvars.ContextVar("row", default="old")
    load = cache.cached(key="row", tags=["rows"])(lambda: row.get())  # noqa: PLW0108
    load()
    with cache.deferred():
        row.set("new")
        change(cache, load)
        assert (load.peek(), elsewhere(load), load.peek()) == (MISSING, "old", "old")
        assert load() == "new"
    assert load.peek() in ("new", MISSING)


def test_a_rollback_stores_nothing_also_of_an_inner_block(cache):
    save = cache.writes("row")(lambda value: value)
    with suppress(KeyError), cache.deferred():
        save(1)
        raise KeyError
    assert "row" not in cache
    with cache.deferred(), suppress(KeyError), cache.deferred():
        save(2)
        raise KeyError
    assert "row" not in cache
    with cache.deferred():
        with cache.deferred():
            save(3)
        assert "row" not in cache
    assert cache["row"] == 3


def test_the_value_is_that_of_the_moment_of_the_save(cache):
    with cache.deferred():
        cache.writes("row")(lambda: [1])().append(2)
    assert cache["row"] == [1]


def test_a_later_writer_wins_over_a_commit_that_is_reported_late(cache):
    save = cache.writes("row")(lambda value: value)
    with cache.deferred():
        save("first")
        elsewhere(save, "second")
    assert cache.get("row") in ("second", None)


def test_no_other_caller_is_given_a_result_from_inside_a_transaction(cache):
    running, done = threading.Event(), threading.Event()

    @cache.cached(key="row")
    def load(value):
        if value == "uncommitted":
            running.set()
            assert done.wait(30)
        return value

    with ThreadPoolExecutor(1) as pool:
        inside = pool.submit(cache.deferred()(load), "uncommitted")
        assert running.wait(30)
        assert load("committed") == "committed"
        done.set()
        assert inside.result() == "uncommitted"
    assert cache["row"] == "committed"


def test_a_load_on_another_node_that_began_before_the_commit_does_not_stay(monkeypatch):
    rechecks = []
    monkeypatch.setattr("crdtcache.loading.saving.later", rechecks.append)
    with LocalCluster(2) as cluster:
        here, there = cluster
        cluster.latency("200ms")
        with here.deferred():
            here.writes("row")(lambda: "new")()
            time.sleep(0.002)  # a later millisecond
            there.delete("row")
            elsewhere(there.get_or_set, "row", "old")
            time.sleep(0.002)  # a later millisecond
        assert cluster.converged()
        for recheck in rechecks:
            recheck()
        assert cluster.converged()
        assert here.get("row") == there.get("row") != "old"


@pytest.mark.parametrize(
    ("statement", "writes"),
    [
        ("SELECT 1", False),
        (" -- note\n/* a\nb */ (select updated, 'delete' from t) union (select 1, 2)", False),
        ("with a as (select 1) select * from a for update", False),
        ('SAVEPOINT "s1"', False),
        ("select 1;", False),
        ("select 1; delete from t", True),
        ("WITH gone AS (DELETE FROM t RETURNING id) SELECT * FROM gone", True),
        ("/* select */ update t set a = 1", True),
        ("call recalculate()", True),
        (b"select 1", True),
    ],
)
def test_a_statement_that_may_write_is_noticed(statement, writes):
    transaction = Transaction()
    elsewhere(transaction.note, statement)
    assert transaction.is_dirty() is writes
