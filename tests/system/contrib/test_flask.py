"""The backend of Flask-Caching."""

import io
import logging

import pytest
from flask import Flask, Response, redirect, send_file
from flask_caching import Cache

from crdtcache import EncodeError, Node
from crdtcache.contrib.flask import CrdtCache
from tests.system.contrib.support import script
from tests.unit.runtime.test_election import at_once


def test_an_evicted_value_is_fetched_for_flask():
    script("""
        from crdtcache.contrib.flask import CrdtCache
        from crdtcache.testing import LocalCluster
        with LocalCluster(2) as cluster:
            cache = CrdtCache(cluster[0], ready_timeout=0)
            for find in (cache.get, cache.has):
                cache.set("session", "Ada")
                assert cluster.converged() and cluster[0].evict("flask_cache_:session")
                assert find("session")
    """)


@pytest.mark.parametrize("key", ["price", ("price", 7)])
@pytest.mark.parametrize(
    "delete",
    [
        CrdtCache.delete,
        lambda cache, key: cache.delete_many("other", key),
        lambda cache, key: cache.delete_many("session:" + "a" * 43, key),
    ],
)
def test_a_delete_ends_the_result_whose_run_has_set_the_key_after_a_miss(key, delete):
    prices = [1]
    with Node(listen=None, control=False) as node:
        cache = CrdtCache(node)

        @node.cached(key="offer", ttl="1h")
        def offer():
            if (price := cache.get(key)) is None:
                cache.set(key, price := prices[-1])
            return price

        assert offer() == 1
        prices.append(2)
        cache.delete_many("other", "unrelated")
        assert offer.peek() == 1
        delete(cache, key)
        assert offer() == 2


def test_flasks_views_and_functions():
    script("""
    import time
    began = time.monotonic()
    from importlib.metadata import version
    from flask import Flask, abort, jsonify
    from flask_caching import Cache
    from crdtcache.testing import FakeClock

    app = Flask("shop")
    cache = Cache(app, config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_DEFAULT_TIMEOUT": 60,
                               "CACHE_CRDTCACHE_URL": "crdtcache:///shop?listen=none",
                               "CACHE_OPTIONS": {"maxsize": 9, "clock": FakeClock()}})
    runs = []

    @app.get("/page")
    @cache.cached()
    def page():
        runs.append(1)
        return jsonify(a=1), 201, {"X-Some": "thing"}

    @app.get("/missing")
    @cache.cached()
    def missing():
        runs.append("missing")
        abort(404, "no such page")

    @app.get("/alone")
    @cache.cached(timeout=0)
    def alone():
        runs.append(1)
        answer = jsonify(a=1)
        answer.headers.add("Set-Cookie", "a=b")
        return answer

    @cache.memoize()
    def double(n):
        runs.append(n)
        return 2 * n

    client = app.test_client()
    first, second = client.get("/missing"), client.get("/missing")
    assert (first.status, first.data) == (second.status, second.data)
    assert runs == ["missing"] * (2 if version("flask-caching") < "2.1" else 1)  # the oldest caches no errors
    runs.clear()
    first, second = client.get("/page"), client.get("/page")
    assert (first.status, first.headers["X-Some"], first.json) == (second.status, second.headers["X-Some"], second.json)
    assert client.get("/alone").headers == client.get("/alone").headers
    with app.app_context():
        assert double(2) == double(2) == 4
        cache.delete_memoized(double)
        assert double(2) == 4 and runs == [1, 1, 2, 2]
        node = cache.cache.node
        assert node.maxsize == 9 and node.cluster == "shop"
        assert node.ttl("flask_cache_:view//alone") is None
        assert 60 >= node.ttl("flask_cache_:view//page") > 59 - (time.monotonic() - began)
        assert cache.add("a", 1) and not cache.add("a", 2) and cache.has("a") and cache.get("a") == 1
        assert cache.set("a", "x" * 65_000_000) is False and cache.get("a") is None
        assert cache.set("a", 1) and cache.set("a", 2, timeout=-1) and cache.get("a") is None
        assert cache.add("a", 1, timeout=-1) and not cache.has("a")
        path = "search/" + "a" * 2_000
        assert cache.set(path, 1) and cache.get(path) == 1 and cache.has(path) and cache.get(path + "b") is None
        assert cache.delete(path) and not cache.has(path)
        assert cache.get_dict("b") == {"b": None} and cache.delete_many("b") == ["b"]
        cache.clear()
        assert not len(node)
    """)


def test_a_delete_of_flasks_memoized_results_wins_over_a_run_that_has_not_heard_of_it():
    script("""
    from flask import Flask
    from flask_caching import Cache
    from crdtcache.testing import LocalCluster

    price_of = {"eur": 1, "usd": 1}

    def price(currency):
        return price_of[currency]

    with LocalCluster(2) as cluster:
        cache = Cache(config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache"})
        cached, workers = cache.memoize(timeout=3600)(price), [Flask("shop"), Flask("shop")]
        for app, node in zip(workers, cluster):
            cache.init_app(app, {"CACHE_OPTIONS": {"node": node}})

        def ask(worker, call, *arguments):
            with workers[worker].app_context():
                return call(*arguments)

        assert ask(0, cached, "eur") == 1 and cluster.converged()
        cluster.latency(0.2)
        price_of["eur"] = 2
        ask(0, cache.delete_memoized, cached)
        assert ask(1, cached, "usd") == 1
        assert cluster.converged() and ask(0, cached, "eur") == ask(1, cached, "eur") == 2
    """)


def test_flask_keeps_what_a_view_has_sent_whatever_its_class():
    script("""
    from importlib.metadata import version
    from flask import Flask, make_response, request
    from flask_caching import Cache, CachedResponse

    app, runs = Flask("shop"), []
    cache = Cache(app, config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache",
                               "CACHE_CRDTCACHE_URL": "crdtcache:///shop?listen=none"})

    @app.get("/short")
    @cache.cached()
    def short():
        runs.append(1)
        return CachedResponse(make_response("page"), 5)

    @app.get("/search")
    @cache.cached()
    def search():
        runs.append(1)
        return request.args["word"]

    client = app.test_client()
    assert [client.get("/short").text for _ in range(2)] == ["page", "page"] and len(runs) == 1
    assert [client.get("/search").status_code for _ in range(2)] == [400, 400]
    assert len(runs) == (3 if version("flask-caching") < "2.1" else 2)  # the oldest caches no errors
    with app.app_context():
        assert cache.cache.node.ttl("flask_cache_:view//short") <= 5
    """)


def test_flasks_apps_share_a_node_by_settings_and_have_pages_of_their_own_by_prefix():
    script("""
    from flask import Flask
    from flask_caching import Cache

    cache = Cache(config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache",
                          "CACHE_CRDTCACHE_URL": "crdtcache:///shop?listen=none"})

    def create_app(**config):  # as a test suite does for each test
        app = Flask("shop")
        app.config.update(config)
        cache.init_app(app)
        return app

    shop, again, blog = create_app(), create_app(), create_app(CACHE_KEY_PREFIX="blog")
    with shop.app_context():
        node = cache.cache.node
        cache.set("view//", "the shop")
    with again.app_context():
        assert cache.cache.node is node
    with blog.app_context():
        assert cache.cache.node is node and cache.get("view//") is None and not cache.has("view//")
        assert cache.add("view//", "the blog") and cache.cache.inc("visits") == 1
        assert cache.get_many("view//", "visits") == ["the blog", 1] and cache.delete("visits")
        cache.clear()
        assert cache.get("view//") is None
    with shop.app_context():
        assert cache.get("view//") == "the shop"
    """)


def test_a_flask_app_starts_the_node_again_that_a_former_app_has_closed():
    """Test suites close it after each test. The next app would have worked alone, without a word."""
    script("""
    from flask import Flask
    from flask_caching import Cache

    for _ in range(2):
        app = Flask("shop")
        cache = Cache(app, config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache",
                                   "CACHE_OPTIONS": {"listen": "127.0.0.1:0"}})
        with app.app_context():
            assert cache.cache.node.running
            cache.cache.node.close()
    """)


class Row:
    def __init__(self, name):
        self.name = name


class Page(Response):
    pass


def flask(node, secret="tests only", **options):
    app = Flask("shop")
    config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": {"node": node, "WAIT": 20, **options}}
    cache = Cache(app, config=config)
    app.secret_key = secret
    return app, cache


def test_flask_signs_pickles_with_the_key_of_its_app(alone):
    flask(alone)[1].set("row", Row("Ada"))
    assert flask(alone)[1].get("row").name == "Ada"
    app, rotated = flask(alone, "new")
    assert rotated.get("row") is None
    app.config["SECRET_KEY_FALLBACKS"] = ["tests only"]
    assert rotated.get("row").name == "Ada"
    assert alone.get("row") is None
    for (_, cache), advice in ((flask(alone, None), "SECRET_KEY"), (flask(alone, PICKLE=False), "PICKLE=True")):
        assert cache.get("row") is None
        with pytest.raises(EncodeError, match=advice):
            cache.set("row", Row("Bob"))


@pytest.mark.parametrize("secret", ["tests only", None])
def test_flask_s_responses_come_back_whole(alone, tmp_path, secret, caplog):
    app, cache = flask(alone, secret)
    (tmp_path / "a.txt").write_text("a file")
    (tmp_path / "large.txt").write_text("x" * 20_000)
    runs = []

    def marked():
        page = Page("page")
        page.set_cookie("who", "me")
        page.policy = "strict"
        return page

    views = {
        "file": lambda: send_file(tmp_path / "a.txt"),
        "bytes": lambda: (send_file(io.BytesIO(b"a picture"), "image/png"), {"X-Some": "thing"}),
        "redirect": lambda: redirect("/there"),
        "unchanged": lambda: Response(status=304),
        "marked": marked,
        "large": lambda: send_file(tmp_path / "large.txt"),
    }
    app.add_url_rule("/<name>", "view", cache.cached()(lambda name: runs.append(name) or views[name]()))

    def ask(name, **headers):
        with app.test_client().get(f"/{name}", headers=headers) as response:
            return response.status, [each for each in response.headers if each[0] != "Date"], response.data

    assert ask("file", Range="bytes=0-0")[2] == b"a"  # must not be the answer to all others
    assert all(ask(name) == ask(name) for name in views)
    assert (ask("file")[2], len(ask("large")[2])) == (b"a file", 20_000)
    assert runs == ["file", *views, "large", "large"]
    assert cache.get("view//marked").policy == "strict"
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


def test_flask_takes_the_keys_and_numbers_that_its_simple_cache_takes(alone):
    cache = flask(alone)[1].cache
    keys = [5, "5", ("a", 1), None, 1.5, b"b"]
    assert cache.set_many({key: number for number, key in enumerate(keys)}, float("inf")) == keys
    assert cache.get_many(*keys) == list(range(6))
    assert (cache.inc(5, 2), cache.inc(5), cache.delete(None), cache.has(None)) == (2, 3, True, False)
    with pytest.raises(TypeError, match="needs whole numbers"):
        cache.inc(5, 0.5)


def test_flask_s_workers_see_deletes_and_sessions_at_once_and_have_one_winner(cluster):
    one, other = caches = [flask(node)[1] for node in cluster]
    assert sorted(at_once(caches, lambda cache: cache.add("code", "used"))) == [False, True]
    one.delete("code")
    assert not other.has("code")
    one.set("session:abc", "Ada")
    assert other.get("session:abc") == "Ada"
    at_once(caches * 3, lambda cache: cache.add("hits", 1) or cache.cache.inc("hits"))
    assert cluster.converged(60)
    assert other.get("hits") == 6

    source = [1]

    def price():
        return source[0]

    here, there = (cache.memoize()(price) for cache in caches)
    assert here() == 1
    assert cluster.converged(60)
    source[0] = 2
    one.delete_memoized(here)
    assert there() == 2


def test_flask_s_node_does_not_start_at_import():
    config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_CRDTCACHE_URL": "crdtcache:///lazy?listen=none"}
    node = Cache(Flask("shop"), config=config).cache.node
    double = node.cached(lambda number: 2 * number, key="double:{number}")
    assert not node.running
    assert (double(2), node.running) == (4, True)
    node.close()
