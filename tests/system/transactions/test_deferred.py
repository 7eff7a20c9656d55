"""`with cache.deferred()`, and the rules that hold for every kind of transaction."""

import asyncio
import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from crdtcache import MISSING, ConfigError, Node
from crdtcache.loading.transactions.after_commit import Saving
from crdtcache.loading.transactions.tracking import Transaction
from crdtcache.testing import LocalCluster
from tests import delayed_calls
from tests.extras import needed


def elsewhere(function, *arguments):
    return contextvars.Context().run(function, *arguments)


def status(app, method, url):
    """The status of one request to an ASGI app."""
    httpx = needed("httpx")

    async def request():
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://app") as client:
            return (await client.request(method, url)).status_code

    return asyncio.run(request())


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

    @cache.cached(key="row", ignore=["value"])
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
    delayed_calls.catch(monkeypatch, rechecks)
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


def test_the_second_check_of_a_save_does_not_fail_on_a_follower_that_has_closed(monkeypatch, caplog):
    rechecks = []
    delayed_calls.catch(monkeypatch, rechecks)
    with Node(listen="127.0.0.1:0") as upstream:
        with Node(upstream.status()["address"], follow=True) as job:
            assert job.wait_ready(60)
            job.writes("row")(lambda: "new")()
            job.clear(local=True)  # it then looks as if another save had won
        caplog.clear()
        (recheck,) = rechecks
        recheck()
        assert (upstream.get("row"), caplog.messages) == ("new", [])


@pytest.mark.parametrize("apart_ms", [0, 1])
def test_of_two_saves_that_overlap_on_two_nodes_the_earlier_row_does_not_stay(monkeypatch, apart_ms):
    rechecks = []
    delayed_calls.catch(monkeypatch, rechecks)
    with LocalCluster(2) as cluster:
        cluster.cut(0, 1)
        running = cluster.clock.reading
        wall_ms = running().wall_ms + 20
        with monkeypatch.context() as patch:
            patch.setattr(cluster.clock, "reading", lambda: running()._replace(wall_ms=wall_ms))
            last = Saving(cluster[0]._loads, "save", "row", ())
            wall_ms += apart_ms
            first = Saving(cluster[1]._loads, "save", "row", ())
            for saving, row in (last, "committed last"), (first, "committed first"):
                wall_ms += 1
                saving.finish(row, None, 0, ())
        cluster.heal()
        assert cluster.converged(60)
        for recheck in rechecks:
            recheck()
        assert cluster.converged(60)
        assert cluster[0].get("row") == cluster[1].get("row") != "committed first"


@pytest.mark.parametrize(("is_invalidated", "expected"), [(True, None), (False, "new")])
def test_a_load_after_an_invalidation_in_the_millisecond_of_a_save_does_not_stay(monkeypatch, is_invalidated, expected):
    rechecks = []
    delayed_calls.catch(monkeypatch, rechecks)
    with LocalCluster(2) as cluster:
        here, there = cluster
        cluster.cut(0, 1)
        running = cluster.clock.reading
        wall_ms = running().wall_ms + 20
        with monkeypatch.context() as patch:
            patch.setattr(cluster.clock, "reading", lambda: running()._replace(wall_ms=wall_ms))
            saving = Saving(here._loads, "save", "row", ())
            if is_invalidated:
                there.delete("row")
            there.get_or_set("row", "old")
            wall_ms += 5
            saving.finish("new", None, 0, ())
        cluster.heal()
        assert cluster.converged(60)
        for recheck in rechecks:
            recheck()
        assert cluster.converged(60)
        assert here.get("row") == there.get("row") == expected


def test_a_write_during_the_second_check_of_a_save_stays(monkeypatch):
    rechecks = []
    delayed_calls.catch(monkeypatch, rechecks)
    with Node(listen="127.0.0.1:0") as cache:
        cache.writes("row")(lambda: "saved")()
        latest = type(cache._loads).latest

        def overtaken(loads, key):
            found = latest(loads, key)
            cache.set("row", "newer")
            return found

        monkeypatch.setattr(type(cache._loads), "latest", overtaken)
        rechecks.pop()()
        assert cache.get("row") == "newer"


@pytest.mark.parametrize(
    ("statement", "writes"),
    [
        ("SELECT 1", False),
        (" -- note\n/* a\nb */ (select updated, 'delete' from t) union (select 1, 2)", False),
        ("with a as (select 1) select * from a for update", False),
        ('SAVEPOINT "s1"', False),
        ("select 1;", False),
        ("select 1; delete from t", True),
        ("WITH a AS (SELECT 1) REPLACE INTO t SELECT * FROM a", True),
        ("SET ROLE app; TRUNCATE t", True),
        ("SET ROLE app; /* nightly */ CALL tidy()", True),
        ("SET ROLE app; SELECT replace(a, '; and', '') FROM t; -- one; two", False),
        ("WITH gone AS (DELETE FROM t RETURNING id) SELECT * FROM gone", True),
        ("/* select */ update t set a = 1", True),
        ("call recalculate()", True),
        ("select price from t where tenant = current_tenant()", False),
        ("with a as (select id from t) select time_bucket('1h', at) from a", False),
        ("pragma table_info(t)", False),
        ("select now(), pg_sleep(1)", False),
        (b"select 1", True),
    ],
)
def test_a_statement_that_may_write_is_noticed(statement, writes):
    transaction = Transaction()
    elsewhere(transaction.note, statement)
    assert transaction.is_dirty() is writes


@pytest.mark.parametrize("form", ["decorator", "async with", "below a plain decorator"])
def test_the_async_forms(cache, form):
    async def work(fails):
        await asyncio.sleep(0)
        cache.writes("row")(lambda: "new")()
        assert "row" not in cache
        if fails:
            raise KeyError

    async def in_a_block(fails):
        async with cache.deferred():
            await work(fails)

    forms = {"decorator": cache.deferred()(work), "async with": in_a_block}
    run = forms.get(form) or cache.deferred()(lambda fails: work(fails))  # noqa: PLW0108
    with pytest.raises(KeyError):
        asyncio.run(run(True))
    assert "row" not in cache
    asyncio.run(run(False))
    assert cache["row"] == "new"


def test_a_generator_cannot_be_decorated(cache):
    with pytest.raises(ConfigError, match="is a generator"):
        cache.deferred()(lambda: (yield))


@pytest.mark.parametrize("outer_ends_first", [False, True])
def test_the_block_of_a_task_is_no_part_of_the_block_that_started_it(cache, outer_ends_first):
    save = cache.writes("{row}")(lambda row: "new")

    async def task(go_on):
        with suppress(KeyError), cache.deferred():
            save("of the task")
            await go_on.wait()
            cache["of the task"] = "loaded by another caller"
            raise KeyError

    async def main():
        go_on = asyncio.Event()
        with cache.deferred():
            started = asyncio.create_task(task(go_on))
            await asyncio.gather(asyncio.to_thread(save, "of the request"))
            assert list(cache) == []
            if not outer_ends_first:
                go_on.set()
                await started
        assert "of the task" not in cache
        go_on.set()
        await started

    asyncio.run(main())
    assert list(cache) == ["of the request"] * outer_ends_first


@pytest.mark.parametrize("is_async", [False, True], ids=["def", "async def"])
@pytest.mark.parametrize("has_middleware", [False, True])
def test_a_plain_dependency_of_fastapi_covers_its_endpoint(cache, is_async, has_middleware):
    fastapi = needed("fastapi")
    app, load, save = fastapi.FastAPI(), cache.cached(key="read")(lambda: 0), cache.writes("row")(lambda to: to)

    def transaction():
        with cache.deferred():
            yield

    def endpoint(to: int):
        assert (save(to), load(), list(cache)) == (to, 0, [])
        if to < 0:
            raise fastapi.HTTPException(422)

    async def async_endpoint(to: int):
        endpoint(to)

    app.put("/", dependencies=[fastapi.Depends(transaction)])(async_endpoint if is_async else endpoint)
    if has_middleware:
        app.middleware("http")(lambda request, call_next: call_next(request))
    assert (status(app, "PUT", "/?to=1"), dict(cache)) == (200, {"row": 1})
    assert (status(app, "PUT", "/?to=-1"), dict(cache)) == (422, {})


@pytest.mark.parametrize("fails", [False, True])
def test_a_block_that_nothing_could_see_removes_what_was_cached_and_says_so(cache, fails):
    @contextmanager
    def transaction():
        with cache.deferred():
            yield

    cache.get_or_set("before", 1)
    block, error = transaction(), KeyError()
    elsewhere(block.__enter__)
    cache.writes("saved")(int)(), cache.get_or_set("loaded", 1), cache.invalidates("changed")(int)()
    cache["changed"] = "loaded on another node"
    if fails:
        assert not elsewhere(block.__exit__, KeyError, error, None)
        assert "Open the block in the function" in error.__notes__[0]
    else:
        with pytest.raises(RuntimeError, match="Open the block in the function"):
            elsewhere(block.__exit__, None, None, None)
    assert list(cache) == ["before"]
