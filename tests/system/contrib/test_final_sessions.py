"""No request undoes a log-out of Flask-Session or Django, and a log-in that succeeds is stored."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from flask import Flask, session
from flask_caching import Cache
from flask_session import Session

from crdtcache import ConfigError, Node, ValueTooLarge
from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import LocalCluster, Simulation, sleep
from tests.memory import MemoryCluster
from tests.system.contrib.support import DJANGO, script
from tests.system.contrib.test_django_sessions import WORKER


class Site:
    """A Flask app on `node`. Each request has a thread of its own, and runs the function that it is given."""

    def __init__(self, node, **config):
        self.app = app = Flask("shop")
        app.testing = True
        options = {"node": node, "WAIT": False}
        config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": options, **config}
        self.cache = Cache(app, config=config)
        app.config.update(SESSION_TYPE="cachelib", SESSION_CACHELIB=self.cache.cache)
        Session(app)
        self._views = []
        app.add_url_rule("/<int:number>", "view", lambda number: {"result": self._views[number]()})

    def _get(self, cookie, view):
        self._views.append(view)
        client = self.app.test_client(use_cookies=False)
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(client.get, f"/{len(self._views) - 1}", headers={"Cookie": cookie}).result()

    def log_in(self):
        return self._get("", lambda: session.update(user="Ada", items=[])).headers["Set-Cookie"].partition(";")[0]

    def run(self, cookie, view):
        return self._get(cookie, view).json["result"]

    def user(self, cookie):
        return self.run(cookie, lambda: session.get("user"))


class Salted:
    """A codec that gives other bytes each time, as one that encrypts does."""

    tag = 200

    def encode(self, value):
        return os.urandom(8) + repr(value).encode()

    def decode(self, data):
        return eval(data[8:])


def log_out():
    session.clear()


def drop_user():
    del session["user"]


def change():
    session["theme"] = "dark"


@pytest.mark.parametrize("codec", [None, Salted()])
@pytest.mark.parametrize(
    ("ending", "rest"), [(log_out, change), (log_out, bool), (drop_user, bool), (drop_user, change)]
)
def test_a_running_request_of_flask_undoes_no_log_out(ending, rest, codec):
    with Node(listen=None, control=False, codec=codec) as node:
        site = Site(node)
        cookie = site.log_in()
        site.run(cookie, lambda: [site.run(cookie, ending), rest()])
        assert site.user(cookie) is None


def test_a_request_that_reads_many_sessions_and_deletes_its_own_stays_logged_out(alone):
    site = Site(alone)
    cookies = [site.log_in() for _ in range(40)]
    keys = [cookie.replace("=", ":") for cookie in cookies]
    assert site.run(cookies[0], lambda: [len(site.cache.get_many(*keys[1:])), site.cache.delete(keys[0])]) == [39, True]
    assert [site.user(cookie) for cookie in cookies[:2]] == [None, "Ada"]


def test_a_save_that_meets_a_newer_session_writes_only_its_own_changes(alone):
    site = Site(alone)
    cookie = site.log_in()
    site.run(cookie, lambda: session.update(coupon="tea", language="en"))

    def slow_request():
        session["items"].append("cup")
        del session["coupon"]
        site.run(cookie, lambda: session.update(user="Bob", language="fr", theme="dark"))

    site.run(cookie, slow_request)
    saved = site.run(cookie, lambda: {name: session[name] for name in session if name != "_permanent"})
    assert saved == {"user": "Bob", "items": ["cup"], "language": "fr", "theme": "dark"}


def test_a_change_inside_a_session_is_saved(alone):
    site = Site(alone)
    cookie = site.log_in()
    site.run(cookie, lambda: session["items"].append("book"))
    assert site.run(cookie, lambda: session["items"]) == ["book"]


def test_a_script_can_store_the_session_again_that_it_has_replaced(alone):
    cache = Site(alone).cache
    cache.set("session:1", {"n": 1})
    first = cache.get("session:1")
    cache.set("session:1", {"n": 2})
    cache.set("session:1", first)
    assert cache.get("session:1") == {"n": 1}


def test_a_session_that_is_too_large_fails_its_request_and_stays_as_it_was(alone):
    site = Site(alone)
    cookie = site.log_in()
    for each in ("", cookie):
        with pytest.raises(ValueTooLarge):
            site.run(each, lambda: session.update(user=os.urandom(20_000)))
    assert site.user(cookie) == "Ada"


@pytest.mark.parametrize("prefix", [None, "sessions"])
def test_only_the_clear_of_their_own_cache_ends_the_sessions_of_flask(alone, prefix):
    site = Site(alone, CACHE_KEY_PREFIX=prefix)
    options = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": {"node": alone}}
    pages = Cache(site.app, config=options)
    cookie = site.log_in()
    sessions = Sessions(alone, name="staff")
    token = sessions.log_in(42)
    pages.set_many({"menu": 1, 7: 1})
    pages.clear()
    assert (pages.get_many("menu", 7), site.user(cookie)) == ([None, None], "Ada")
    site.run(cookie, site.cache.clear)
    assert (site.user(cookie), sessions.get(token)) == (None, {"user": 42})


def test_a_session_of_flask_without_any_prefix_keeps_its_key(alone):
    site = Site(alone)
    site.app.config["SESSION_KEY_PREFIX"] = ""
    Session(site.app)
    alone.set("token", {"user": "Ada"})
    assert site.user("session=token") == "Ada"
    with pytest.raises(ConfigError, match="SESSION_KEY_PREFIX"):
        site.cache.clear()
    site.run("session=token", log_out)
    assert "token" not in alone


def test_a_save_of_flask_beyond_a_partition_undoes_no_log_out():
    with LocalCluster(2) as cluster:
        here, there = map(Site, cluster)
        ended, kept = here.log_in(), here.log_in()
        assert cluster.converged(60)
        cluster.cut(1)
        here.run(ended, log_out)
        there.run(ended, change)
        there.run(kept, change)
        cluster.heal()
        assert cluster.converged(60)
        assert [site.user(cookie) for cookie in (ended, kept) for site in (here, there)] == [None, None, "Ada", "Ada"]


def test_a_session_without_a_tag_stays_logged_out_after_a_long_partition():
    with MemoryCluster(2) as cluster:
        here, there = map(Site, cluster)
        ended, kept = "session=ended", "session=kept"
        cluster[0].update({"session:ended": {"user": "Ada"}, "session:kept": {"user": "Ada"}})  # as 0.13.0 stores them
        assert cluster.converged()
        cluster.cut(*cluster)
        here.run(ended, log_out)
        for number in range(2):
            cluster.advance(200)
            for site, cookie in (there, ended), (there, kept), (here, kept):
                site.run(cookie, lambda number=number: session.update(visits=number))
        there.run(kept, change)
        cluster.heal()
        assert cluster.converged()
        assert [site.user(cookie) for cookie in (ended, kept) for site in (here, there)] == [None, None, "Ada", "Ada"]


@pytest.mark.parametrize("sharing", [False, "process"])
@pytest.mark.parametrize("call", ["add", "set"])  # Django logs in by `add`, and Flask by `set`
def test_a_log_in_is_stored_in_a_full_cache_beside_a_slow_host(call, sharing):
    def crawl(site):
        for batch in range(40):
            site.cache.set_many({f"page:{batch}:{page}": "p" for page in range(20)})
            sleep(0.1)

    def log_in(site, user):
        return getattr(site.cache, call)(f"session:{user}", {"user": user})

    def users(site):
        return [site.cache.get(f"session:{user}") for user in range(3)]

    def site_of(node):
        site = Site(node, CACHE_OPTIONS={"node": node})
        site.crawler = Site(node)
        return site

    with Simulation(site_of, 2, maxsize=40, one_copy_per_host=sharing) as sim:
        here, slow = sim.hosts
        sim.fault("delay", slow, 20, by=0.4)
        sim.request(lambda site: crawl(site.crawler), at=here)
        sleep(0.5)
        assert all(sim.call(log_in, user, at=here) for user in range(3))
        sim.settle()
        assert [sim.call(users, at=host) for host in sim.hosts] == [[{"user": user} for user in range(3)]] * 2


def test_the_debug_page_of_django_shows_no_url_of_the_cache():
    script(
        DJANGO
        + """
    import re
    from django.test import RequestFactory
    from django.views.debug import get_default_exception_reporter_filter

    request = RequestFactory().get("/", CRDTCACHE_URL="crdtcache://:hidden@eu/shop")
    mask = get_default_exception_reporter_filter()
    mask.hidden_settings = re.compile("KEY")  # as in the filter of a site
    report = repr([mask.cleanse_setting("CACHES", settings.CACHES), mask.get_safe_request_meta(request)])
    assert "LOCATION" in report and "CRDTCACHE_URL" in report and "crdtcache://" not in report, report
    """
    )


def test_each_removal_of_a_session_of_django_is_final():
    script(
        DJANGO
        + WORKER
        + """
    endings = [
        lambda cache, key: cache.delete(key),
        lambda cache, key: cache.delete_many(["page", key]),
        lambda cache, key: cache.delete_pattern(key + "*"),
        lambda cache, key: cache.touch(key, 0),
        lambda cache, key: cache.set(key, {}, 0),
        lambda cache, key: cache.set_many({key: {}}, 0),
        lambda cache, key: asyncio.run(cache.adelete(key)),
        lambda cache, key: asyncio.run(cache.atouch(key, 0)),
        lambda cache, key: asyncio.run(cache.aset(key, {}, 0)),
    ]
    with LocalCluster(2) as cluster:
        one, other = cluster
        sessions = [Worker(one) for _ in range(len(endings) + 1)]
        for session in sessions:
            session["user"] = "Ada"
            session.save()
        assert cluster.converged(20)
        cluster.cut(1)
        for session, end in zip(sessions, endings):
            session._cache._wait_s = None
            end(session._cache, session.cache_key)
        for session in sessions:
            far = Worker(other, session.session_key)
            far._cache._wait_s = None
            far["calls"] = 1
            far.save()
        cluster.heal()
        assert cluster.converged(20)
        users = [Worker(one, session.session_key).get("user") for session in sessions]
        assert users == [None] * len(endings) + ["Ada"], users
    """
    )


def test_an_unchanged_field_of_a_session_of_django_does_not_replace_a_newer_one():
    script(
        DJANGO
        + """
    from concurrent.futures import ThreadPoolExecutor
    from django.contrib.sessions.backends.cache import SessionStore

    def demote(key):
        session = SessionStore(key)
        session["admin"] = False
        session.save()

    log_in = SessionStore()
    log_in["admin"] = True
    log_in.save()
    assert cache.node.stats()["writes"] == 1
    page = SessionStore(log_in.session_key)
    assert page["admin"]
    with ThreadPoolExecutor(1) as thread:
        thread.submit(demote, page.session_key).result()
    page.save()
    assert SessionStore(page.session_key)["admin"] is False
    page["theme"] = "dark"
    page.save()
    assert SessionStore(page.session_key).load() == {"admin": False, "theme": "dark"}
    """
    )


@pytest.mark.parametrize("prefix", ["django.contrib.sessions.cached_db", "shop.visits"])
def test_a_row_that_was_read_before_a_log_out_is_not_cached(prefix):
    script(
        DJANGO
        + f"""
    prefix = {prefix!r}
    """
        + """
    import sys, types
    from threading import Thread
    from django.contrib.sessions.backends import cached_db

    class Visits(cached_db.SessionStore):
        cache_key_prefix = prefix

    sys.modules["visits"] = types.SimpleNamespace(SessionStore=Visits)
    settings.SESSION_ENGINE = "visits"

    def elsewhere(call, *args):
        thread = Thread(target=call, args=args)
        thread.start()
        thread.join()

    async def load(key, meanwhile):
        assert await cache.aget(key) is None
        meanwhile(key)
        await cache.aset(key, {"user": "Ada"})

    def load_plainly(key, meanwhile):
        assert cache.get(key) is None
        meanwhile(key)
        cache.set(key, {"user": "Ada"})

    for number, run in enumerate([load_plainly, lambda *args: asyncio.run(load(*args))]):
        ended, kept = (f"{prefix}{name}{number}" for name in ("ended", "kept"))
        run(ended, lambda key: elsewhere(cache.delete, key))
        run(kept, bool)
        assert cache.get_many([ended, kept]) == {kept: {"user": "Ada"}}
    """
    )
