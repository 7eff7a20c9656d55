"""Rows that were read before a cached function began, and the results that must depend on their tables."""

import asyncio
import sqlite3
from contextlib import closing
from functools import partial

import pytest

from crdtcache import NoAnswer
from crdtcache.cache.tags import PREFIX, VOID
from crdtcache.context_variables import assigned
from crdtcache.loading.runs import conclusions, running
from crdtcache.loading.transactions import table_reads
from crdtcache.loading.transactions.table_reads import DefaultRun, last_query, note_object, note_query, note_reload
from crdtcache.loading.transactions.table_writes import report_change
from crdtcache.loading.transactions.tables import TABLE
from crdtcache.process import request_scope
from crdtcache.values.registry import is_result
from tests.unit.loading.test_fills import elsewhere, request
from tests.unit.loading.transactions.support import READ, begun
from tests.unit.loading.transactions.test_tables import Host, Item, _alone  # noqa: F401 - a fixture


@pytest.fixture
def host(cache):
    with assigned(last_query, None):
        yield Host(cache)


def changed_since_a_load(host, clock):
    """The moments at which a row was loaded, before its table has changed."""
    loaded = host.tables.moments()
    clock.tick(1)
    elsewhere(host.write)
    clock.tick(1)
    return loaded


@pytest.mark.parametrize("has_snapshot", [False, True])
def test_the_rows_of_a_query_are_as_old_as_the_snapshot_of_its_transaction(host, clock, has_snapshot):
    transaction = begun(*[READ] * has_snapshot)
    first = host.tables.moments()
    note_query(host.tables, READ, transaction, host, None)
    clock.tick(1)
    note_query(host.tables, READ, transaction, host, None)
    assert host.tables.moments() != first
    assert last_query.get() == (first if has_snapshot else host.tables.moments())


@pytest.mark.parametrize("is_open", [False, True])
def test_an_unfinished_query_of_sqlite_makes_later_rows_as_old_as_its_own(cache, host, clock, is_open):
    with closing(sqlite3.connect(":memory:")) as database:
        first = database.cursor()
        note_query(host.tables, READ, None, host, first)
        first.execute("SELECT 1 UNION SELECT 2")
        changed_since_a_load(host, clock)
        if not is_open:
            del first
        cache.get_or_set("price", lambda: note_query(host.tables, READ, None, host, database.cursor()))
    assert ("price" in cache) is not is_open


@pytest.mark.parametrize("finish", [sqlite3.Cursor.close, sqlite3.Cursor.fetchall])
def test_the_snapshot_of_sqlite_lasts_while_its_queries_overlap(cache, host, clock, tmp_path, finish):
    def query(sql):
        cursor = reader.cursor()
        note_query(host.tables, sql, None, host, cursor)
        return cursor.execute(sql)

    def price():
        return cache.get_or_set("price", lambda: query("SELECT max(price) FROM item").fetchone()[0])

    connect = partial(sqlite3.connect, tmp_path / "shop.db", autocommit=True)
    with closing(connect()) as reader, closing(connect()) as writer:
        writer.executescript(
            "PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL; "
            "CREATE TABLE item (price); INSERT INTO item VALUES (1), (1)"
        )
        first = query("SELECT price FROM item")
        writer.execute("UPDATE item SET price = 2")
        changed_since_a_load(host, clock)
        second = query("SELECT price FROM item")
        first.close()
        del first
        assert (price(), "price" in cache) == (1, False)
        finish(second)
        assert (price(), "price" in cache) == (2, True)


@pytest.mark.parametrize(
    ("case", "is_stored"), [("old", False), ("fresh", True), ("expired", True), ("reloaded", True), ("other", False)]
)
def test_an_object_that_a_session_has_kept_counts_as_read_when_it_was_loaded(cache, host, clock, case, is_stored):
    old = changed_since_a_load(host, clock)

    def price():
        note_object(host.tables, 7, ["item"], {"fresh": host.tables.moments(), "expired": None}.get(case, old))
        if case in ("reloaded", "other"):
            note_reload(host.tables, 7 if case == "reloaded" else 8)

    cache.get_or_set("price", price)
    assert ("price" in cache) is is_stored
    host.write()
    assert "price" not in cache


def test_an_earlier_use_of_an_object_counts_despite_its_reload(cache, host, clock):
    old = changed_since_a_load(host, clock)

    def price():
        note_object(host.tables, 7, ["item"], old)
        note_object(host.tables, 8, ["item"], host.tables.moments())
        note_reload(host.tables, 7)

    cache.get_or_set("price", price)
    assert "price" not in cache


def test_an_expired_row_among_the_arguments_counts_as_read(cache, host):
    cache.cached(key="name", ignore=["row"])(lambda row: "tea")(Item(None))
    assert "name" in cache
    host.write()
    assert "name" not in cache


def test_a_row_of_unknown_age_does_not_concern_another_cache(cache, host):
    other = type(cache)(listen=None)
    other.cached(key="name", ignore=["row"])(lambda row: "tea")(Item({}))
    assert "name" in other


@pytest.mark.parametrize("is_page", [False, True])
def test_only_a_page_depends_on_what_its_request_has_read_before(cache, host, monkeypatch, is_page):
    monkeypatch.setattr(request_scope.RequestScope, "notes_results", True)
    other = type(cache)(listen=None)

    def view():
        running()[-1].is_page = is_page

    with request():
        host.read()
        for node in cache, other:
            node.get_or_set("home", view)
    assert "home" in cache
    host.write()
    Host(other).write()
    assert ("home" in cache, "home" in other) == (not is_page, True)


@pytest.mark.parametrize(("own", "is_left"), [("site:", True), ("other site:", False)])
def test_a_save_reaches_the_row_tag_of_a_result_whatever_its_key_prefix(cache, host, own, is_left):
    host.own_prefix = lambda: own
    host.common_prefix = lambda: "all:"
    for tag in "site:shop:1", "site:shop:2", "shop:2":
        cache.get_or_set(tag, host.read, tags=[tag])
    host.save(1, 1)
    assert [tag in cache for tag in ("site:shop:1", "site:shop:2", "shop:2")] == [False, is_left, False]


def test_a_hidden_tag_is_no_row_tag_even_if_it_fits_the_template(cache):
    host = Host(cache, lambda row: [row.name])
    price = cache.cached(lambda: host.read() or 10)
    price()
    assert price.peek() == 10
    host.save(None, None)
    assert price.peek() != 10


def test_a_result_is_returned_but_not_stored_if_the_templates_of_other_hosts_are_unknown(cache, host):
    def digests(*_):
        raise NoAnswer("the replica is silent")

    host.digests = digests
    assert cache.get_or_set("price", lambda: host.read() or 10, tags=["shop:1"]) == 10
    assert "price" not in cache


def test_a_query_of_an_undeclared_table_may_run_during_the_storing_of_a_result(host):
    with assigned(is_result, True):
        host.read("SELECT 1 FROM shop")
    assert last_query.get() == host.tables.moments()


def default_of(host, produce):
    return DefaultRun(host.loads, "get_or_set", produce, [], host.loads.changes.now(), 0)


@pytest.mark.parametrize("reads_table", [False, True])
def test_a_default_inherits_only_from_a_value_that_depends_on_a_table(cache, host, reads_table):
    cache.get_or_set("inner", host.read if reads_table else bool, tags=["team"])
    default = default_of(host, partial(cache.get, "inner"))
    default.block()
    assert bool(default.tag_versions()) is reads_table


def test_an_awaited_default_depends_on_its_tables(host):
    default = default_of(host, host.read)
    asyncio.run(default.await_())
    assert PREFIX + TABLE + "item" in [key for key, _, _ in default.tag_versions()]


def test_a_default_is_void_if_its_table_has_changed_since_it_began(host, clock):
    default = default_of(host, lambda: (changed_since_a_load(host, clock), host.read()))
    default.block()
    assert VOID in default.tag_versions()


def test_a_default_is_void_if_its_table_has_changed_since_its_older_rows_were_read(host, clock):
    [old] = changed_since_a_load(host, clock).values()
    default = default_of(host, bool)
    default.add_tags_since([PREFIX + TABLE + "item"], old)
    assert VOID in default.tag_versions()


def test_a_row_behind_a_lazy_object_of_django_counts_as_read(cache, host):
    row = pytest.importorskip("django.utils.functional").SimpleLazyObject(lambda: Item(host.tables.moments()))
    assert row.loaded
    assert type(table_reads._behind_proxy(row)) is Item
    cache.cached(key="name", ignore=["row"])(lambda row: "tea")(row)
    assert "name" in cache
    host.write()
    assert "name" not in cache


def test_a_query_concerns_no_cache_that_does_not_exist_at_present(cache, host):
    gone = Host(cache)
    gone.loads = None
    host.tables.append(gone)
    cache.get_or_set("price", host.read)
    report_change(gone, ["item"])
    assert "price" in cache
    host.write()
    assert "price" not in cache


def test_the_save_of_another_row_during_a_run_does_not_concern_its_result(cache, host, clock):
    def price():
        host.read()
        clock.tick(1)
        elsewhere(host.save, 2, 2)

    cache.get_or_set("price", price, tags=["shop:1"])
    assert "price" in cache


def test_a_result_depends_only_on_the_rows_that_its_part_depends_on(cache, host):
    cache.get_or_set("outer", lambda: cache.get_or_set("inner", host.read, tags=["shop:1"]))
    host.save(2, 2)
    assert "outer" in cache
    host.save(1, 1)
    assert "outer" not in cache


def test_the_first_result_of_a_table_is_stored_although_its_rows_have_many_ages(cache, host, clock):
    ages = []
    for _ in range(30):
        ages.append(host.tables.moments())
        clock.tick(1)
    cache.get_or_set("sum", lambda: [note_object(host.tables, key, ["item"], age) for key, age in enumerate(ages)])
    assert "sum" in cache


@pytest.mark.parametrize(("table", "is_page"), [("item", True), ("log", False)])
def test_a_row_of_unknown_age_does_not_concern_a_page_or_an_ignored_table(cache, table, is_page):
    host = Host(cache, ignored=[("log", "")])

    def view():
        running()[-1].is_page = is_page
        host.read()
        note_object(host.tables, 7, [table], {})

    cache.get_or_set("home", view)
    assert "home" in cache


def test_only_the_tables_that_have_changed_are_blamed_for_a_run_and_only_once(cache, host):
    price = cache.cached(key="price", tags=["team"])(lambda: host.read("SELECT 1 FROM item, shop"))
    outer = cache.cached(key="outer")(lambda: price() or 1)
    outer()
    host.write()
    cache.invalidate_tags("team")
    outer()
    assert [row for row in host.loads.usage.tables.report() if row[1] == "results"] == [["item", "results", "", 1]]


def test_a_default_inherits_nothing_from_another_cache(cache, host):
    other = type(cache)(listen=None)
    other.get_or_set("inner", Host(other).read)
    default = default_of(host, partial(other.get, "inner"))
    default.block()
    assert default.tag_versions() == ()


def test_a_default_takes_no_tags_from_a_value_without_a_table(cache, host):
    cache.set("inner", 1, tags=["team"])
    default = default_of(host, lambda: (host.read(), cache.get("inner")))
    default.block()
    assert PREFIX + "team" not in [key for key, _, _ in default.tag_versions()]


def test_a_second_orm_does_not_double_the_work_at_the_end_of_each_run(cache, host):
    Host(cache)
    assert conclusions.count(table_reads._conclude) == 1
