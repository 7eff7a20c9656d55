"""Through each adapter, a removal beats the `set` that follows a miss, and the cache follows Django's transactions."""

import asyncio

import pytest

from tests.system.contrib.support import script
from tests.system.contrib.test_middleware import flask
from tests.unit.loading.test_fills import elsewhere, request

SITE = """
        import asyncio, atexit, tempfile, threading
        import django
        from asgiref.sync import async_to_sync
        from django.conf import settings

        folder = tempfile.TemporaryDirectory()
        atexit.register(folder.cleanup)
        settings.configure(
            SECRET_KEY="for a test",
            ROOT_URLCONF=__name__,
            ALLOWED_HOSTS=["*"],
            CACHES={"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {"listen": None}}},
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": folder.name + "/shop.db"}},
        )
        django.setup()
        from django.core.cache import cache
        from django.db import connection, transaction
        from django.http import HttpResponse
        from django.test import Client
        from django.urls import path
        from django.views.decorators.cache import cache_page

        urlpatterns = []

        def elsewhere(function, *arguments):
            results = []
            thread = threading.Thread(target=lambda: results.append(function(*arguments)))
            thread.start()
            thread.join()
            return results[0]

        def in_request(function):
            urlpatterns.append(path(function.__name__, lambda request: function() or HttpResponse()))
            Client().get("/" + function.__name__)

        def write():
            connection.cursor().execute("insert into product values (1)")

        connection.cursor().execute("create table product (id int)")
        cache.get("start")
"""


def test_djangos_calls():
    script(
        SITE
        + """
        @in_request
        def view():
            cache.get_many(["a", "b", "c", "kept"])
            asyncio.run(cache.aget("d"))
            elsewhere(cache.delete_many, ["a", "b", "c", "d"])
            cache.set("a", "old")
            cache.set_many({"b": "old", "c": "old", "kept": 1})
            asyncio.run(cache.aset("d", "old"))
            assert cache.get("a") == "old"

        assert cache.get_many(["a", "b", "c", "d", "kept"]) == {"kept": 1}

        prices = [100]

        @cache_page(3600)
        def page(request):
            price = prices[-1]
            if price == 100:
                prices.append(120)
                elsewhere(cache.clear)
            return HttpResponse(price)

        urlpatterns.append(path("page", page))
        assert [Client().get("/page").content for _ in range(2)] == [b"100", b"120"]
        prices.append(140)
        assert Client().get("/page").content == b"120"
    """
    )


def test_djangos_transactions():
    script(
        SITE
        + """
        for remove in cache.clear, lambda: cache.delete("price"), lambda: cache.delete_pattern("pri*"):
            with transaction.atomic():
                write()
                remove()
                assert elsewhere(cache.get_or_set, "price", "old") == "old"
            assert cache.get("price") is None
            with transaction.atomic():
                write()
                remove()
                cache.set("price", "new")
            assert cache.get("price") == "new"

        with transaction.atomic():
            assert cache.get_or_set("read", 1) == elsewhere(cache.get, "read") == 1
            write()
            assert cache.get_or_set("code", 1) == cache.get_or_set("code", 2) == 1
            assert elsewhere(cache.get, "code") == 1
        assert cache.get("code") == 1

        with transaction.atomic():
            cache.delete("status")
            elsewhere(cache.set, "status", "done")
        assert cache.get("status") == "done", "a transaction that only reads repeats nothing"

        keys = ["before", "loaded", "awaited", "filled", "replaced", "counted"]

        def store_and_roll_back():
            with transaction.atomic():
                write()
                cache.get_or_set("loaded", "rolled back")
                async_to_sync(cache.aget_or_set)("awaited", "rolled back")
                cache.get("filled")
                cache.set("filled", 1)
                cache.set("replaced", cache.get_or_set("replaced", 1))
                cache.get_or_set("counted", 0)
                cache.incr("counted")
                transaction.set_rollback(True)

        @in_request
        def savepoint():
            with transaction.atomic():
                write()
                cache.get_or_set("before", 1)
                store_and_roll_back()
                assert cache.get("loaded") is None

        assert cache.get_many(keys) == {"before": 1, "filled": 1, "replaced": 1, "counted": 1}
        cache.clear()
        in_request(store_and_roll_back)
        assert cache.get_many(keys) == {"filled": 1, "replaced": 1, "counted": 1}
    """
    )


def test_a_block_without_a_savepoint_commits_in_a_test_as_in_production():
    script(
        SITE
        + """
        import unittest
        from django.test import TestCase

        class Test(TestCase):
            def test(self):
                with transaction.atomic(savepoint=False):
                    write()
                    cache.delete_many(["menu", "price"])
                    cache.set("kept", 1)
                    elsewhere(cache.set, "price", "old")
                assert elsewhere(cache.get, "price") is None
                cache.set("menu", "sold out")
                write()
                assert cache.get_many(["menu", "kept"]) == {"menu": "sold out", "kept": 1}

        unittest.TestSuite([Test("test")]).debug()
    """
    )


def test_djangos_delete_pattern_beats_a_running_load_and_fill():
    script(
        SITE
        + """
        def read():
            elsewhere(cache.delete_pattern, "*enu:??")
            return "old"

        @in_request
        def view():
            cache.get_or_set("menu:en", read)
            cache.get_many(["menu:de", "menu:all"])
            cache.set_many(dict.fromkeys(["menu:de", "menu:all"], read()))

        assert cache.keys("*") == ["menu:all"]
        assert cache.get_or_set("menu:en", "new") == cache.get("menu:en") == "new"
    """
    )


def test_a_change_during_the_election_of_get_or_set_keeps_its_value_out_of_a_result():
    script(
        SITE
        + """
        backend = type(cache._connections["default"])
        add = backend._add

        def add_beside_a_change(*arguments, **options):
            has_won = yield from add(*arguments, **options)
            elsewhere(change)
            return has_won

        for name, change in ("a", lambda: cache.delete("a")), ("b", lambda: cache.set("b", "new")):
            rows = ["new", "old"]
            menu = cache.node.cached(ttl="1h", key=f"menu:{name}")(lambda: cache.get_or_set(name, rows.pop))
            backend._add = add_beside_a_change
            assert menu() == "old"
            backend._add = add
            assert menu() == "new"
    """
    )


def test_flask(alone):
    cache = flask(alone)[1]
    with request():
        cache.get_many("a", "b", "session:new")
        elsewhere(cache.delete_many, "a", "b", "session:new")
        assert not cache.set("a", "old")
        cache.set_many({"b": "old"})
        assert cache.set("session:new", "mine")
    assert cache.get_many("a", "b", "session:new") == [None, None, "mine"]


def test_dogpile(alone):
    dogpile = pytest.importorskip("dogpile.cache")
    pytest.importorskip("crdtcache.contrib.dogpile")
    region = dogpile.make_region().configure("crdtcache", arguments={"node": alone})
    with request():
        region.get("a")
        elsewhere(region.delete, "a")
        region.set("a", "old")
    assert not region.get("a")


def test_tasks_of_one_request_share_its_misses(alone):
    async def view():
        await asyncio.create_task(alone.afetch("a"))
        elsewhere(alone.delete, "a")
        await asyncio.to_thread(alone.set, "a", "old")

    with request():
        asyncio.run(view())
    assert "a" not in alone


@pytest.mark.parametrize("modules", ["celery.signals, crdtcache.node", "crdtcache.node, celery.signals"])
def test_a_task_of_celery_counts_as_a_request(modules):
    script(f"""
        import json, {modules}
        from contextvars import Context

        cache, app = crdtcache.Node(listen=None), celery.Celery()

        @app.task
        def work(*, looks, stores):
            if looks:
                cache.get("price")
                Context().run(cache.delete, "price")
                json.dumps(vars(work.request), default=str)
            if stores:
                cache["price"] = 100

        work.apply(kwargs=dict(looks=True, stores=True)).get()
        assert "price" not in cache
        work.apply(kwargs=dict(looks=True, stores=False)).get()
        work.apply(kwargs=dict(looks=False, stores=True)).get()
        assert cache["price"] == 100
    """)
