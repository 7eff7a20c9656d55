"""Each rule of Django's transactions, once. A program of its own, because Django is configured once in a process."""

import asyncio
import sys
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import django
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.db import DatabaseError, connection, transaction
from django.test import TestCase

from crdtcache import MISSING, Node
from crdtcache.testing import FakeClock


def run(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None


def elsewhere(function, *arguments):
    """As another request does."""
    with ThreadPoolExecutor(1) as pool:
        try:
            return pool.submit(function, *arguments).result()
        finally:
            pool.submit(lambda: connection.close()).result()  # noqa: PLW0108 - the connection of that thread


class Shop:
    def setUp(self):
        self.cache = Node()
        self.price = self.cache.cached(key="price")(lambda: run("select price from one"))
        self.save = self.cache.writes("price")(lambda to: run(f"update one set price = {to} returning price"))
        run("update one set price = 7")


class InProduction(Shop, unittest.TestCase):
    def test_a_transaction_that_only_reads_fills_the_cache(self):
        with transaction.atomic():
            run("select 1")
            assert (self.price(), self.price.peek()) == (7, 7)

    def test_a_result_that_has_locked_is_not_stored(self):
        locked = self.cache.cached(key="locked")(lambda: run("select price from one for update"))
        assert locked() == 7
        with transaction.atomic():
            assert locked() == 7
        assert list(self.cache) == []

    def test_a_row_that_a_procedure_has_written_is_not_stored(self):
        run("create or replace function reprice(int) returns void as 'update one set price = $1' language sql")
        with transaction.atomic():
            with connection.cursor() as cursor:
                cursor.callproc("reprice", [8])
            assert self.price() == 8
            transaction.set_rollback(True)
        assert self.price() == 7

    def test_a_value_is_stored_after_the_commit_and_before_its_callbacks(self):
        seen = []
        with transaction.atomic():
            transaction.on_commit(lambda: seen.append(self.price.peek()))
            self.save(8)
            self.save(9)
            assert (self.price.peek(), elsewhere(self.price), self.price()) == (MISSING, 7, 9)
        assert seen == [9]

    def test_a_load_after_a_write_that_the_cache_was_not_notified_of(self):
        with transaction.atomic():
            run("update one set price = 8")
            assert (self.price(), self.price.peek()) == (8, MISSING)
            transaction.set_rollback(True)
        with transaction.atomic():
            assert (self.price(), self.price.peek()) == (7, 7)

    def test_a_savepoint_that_is_rolled_back(self):
        with transaction.atomic():
            self.save(8)
            with suppress(KeyError), transaction.atomic():
                self.save(9)
                raise KeyError
        assert self.price() == 8

    def test_a_commit_that_postgresql_turns_into_a_rollback(self):
        with transaction.atomic():
            self.save(8)
            with suppress(DatabaseError):
                run("select 1 / 0")
        assert self.price() == 7

    def test_a_connection_that_is_lost(self):
        with transaction.atomic():
            self.save(8)
            connection.close()
        with transaction.atomic():
            assert self.price() == 7
        assert self.price.peek() == 7

    def test_a_snapshot_from_before_an_invalidation(self):
        with transaction.atomic():
            run("set transaction isolation level repeatable read")
            run("select price from one")
            elsewhere(lambda: (run("update one set price = 8"), self.price.invalidate()))
            assert self.price() == 7
        assert self.price() == 8

    def test_a_snapshot_from_between_a_save_and_its_commit(self):
        for name, read in {"evicted": self.read_after_an_eviction, "refreshed": self.price.refresh}.items():
            with self.subTest(name), ThreadPoolExecutor(1) as pool:
                run("update one set price = 7")
                saving = transaction.atomic()
                pool.submit(saving.__enter__).result()
                pool.submit(self.save, 8).result()
                time.sleep(0.005)
                with transaction.atomic():
                    run("set transaction isolation level repeatable read")
                    run("select price from one")
                    pool.submit(saving.__exit__, None, None, None).result()
                    assert read() == 7
                pool.submit(lambda: connection.close()).result()  # noqa: PLW0108 - the connection of that thread
                assert self.price() == 8

    def read_after_an_eviction(self):
        self.cache.evict("price")
        return self.price()

    def test_without_autocommit(self):
        transaction.set_autocommit(False)
        try:
            self.save(8)
            assert self.price.peek() is MISSING
            transaction.commit()
            assert self.price.peek() == 8
        finally:
            transaction.set_autocommit(True)

    def test_a_coroutine_inside_a_transaction(self):
        @self.cache.writes("price")
        async def save():
            return await sync_to_async(run)("update one set price = 8 returning price")

        with transaction.atomic():
            async_to_sync(save)()
            assert self.price.peek() is MISSING
        assert self.price.peek() == 8


def in_a_savepoint():
    with transaction.atomic():
        run("select 1 / 0")


def through_the_driver():
    connection.connection.execute("select 1 / 0")


def in_a_block_without_a_savepoint():
    with transaction.atomic(savepoint=False):
        raise TimeoutError


def wrapped():
    with suppress(DatabaseError):
        run("select 1 / 0")
    raise LookupError


class WithAStaleResult(Shop, unittest.TestCase):
    def stale(self, refresh, **options):
        clock, runs = FakeClock(), [refresh, lambda: "old"]
        options["stale_on"] = Exception
        load = Node(clock=clock).cached(key="k", ttl=1, stale_ttl=60, **options)(lambda: runs.pop()())  # noqa: PLW0108
        load()
        clock.tick(2)
        return load

    def test_an_error_that_has_broken_the_transaction_is_raised(self):
        failures = [lambda: run("select 1 / 0"), through_the_driver, in_a_block_without_a_savepoint, wrapped]
        for failure in [*failures, self.stale(wrapped), lambda: connection.close() or run("select 1")]:
            load = self.stale(failure)
            with self.subTest(failure), self.assertRaises(Exception), transaction.atomic():  # noqa: B017, PT027
                run("update one set price = 8")
                load()
            assert (run("select price from one"), load()) == (7, "old")

    def test_any_other_error_is_hidden(self):
        assert self.stale(lambda: run("select 1 / 0"))() == "old"
        for load in (
            self.stale(in_a_savepoint),
            self.stale(lambda: 1 / 0),
            self.stale(wrapped, soft_timeout=60, background=True),
        ):
            with transaction.atomic():
                run("update one set price = price + 1")
                assert load() == "old"
        assert run("select price from one") == 10

    def test_a_refresh_in_the_background_has_a_connection_of_its_own_and_closes_it(self):
        def query():
            return used.append(connection.cursor().connection) or run("select price from one")

        def stale_coroutine():
            clock, runs = FakeClock(), [query, bool]

            @Node(clock=clock).cached(key="k", ttl=1, stale_ttl=60, soft_timeout=60, background=True)
            async def load():
                return await sync_to_async(runs.pop())()

            asyncio.run(load())
            clock.tick(2)
            return load

        used, load, first, second = (
            [],
            self.stale(query, soft_timeout=60, background=True),
            stale_coroutine(),
            stale_coroutine(),
        )
        with transaction.atomic():
            run("update one set price = 8")
            assert (load(), async_to_sync(first)(), asyncio.run(second())) == (7, 7, 7)
        assert [each.closed for each in used] == [True] * 3
        assert run("select price from one") == 8


class InATestOfTheUser(Shop, TestCase):
    def test_results_are_cached(self):
        with self.assertNumQueries(1):
            assert self.price() == self.price() == 7

    def test_an_atomic_block_commits_and_adds_no_callback(self):
        with self.captureOnCommitCallbacks() as callbacks, transaction.atomic():
            self.save(8)
            assert self.price.peek() is MISSING
        assert (self.price.peek(), callbacks) == (8, [])
        with suppress(KeyError), transaction.atomic():
            self.save(9)
            raise KeyError
        assert self.price() == 8


if __name__ == "__main__":
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres"}
    settings.configure(DATABASES={"default": {**database, "HOST": sys.argv.pop()}})
    django.setup()
    run("drop table if exists one; create table one as select 0 as price")
    unittest.main()
