"""What 0.15.0 has stored with `tenant=` opens as shared values, and tags and log-outs cross between the releases."""

import asyncio
from contextvars import ContextVar

import pytest

from crdtcache import Node
from crdtcache.contrib.sessions import Sessions
from tests.compat.conftest import unpacked
from tests.compat.release import TOP
from tests.compat.service import running
from tests.extras import needed
from tests.waiting import eventually

pytestmark = pytest.mark.slow

tenant = ContextVar("tenant", default="acme")
OLD = "setattr(node, 'second', crdtcache.Node({}, control=False, tenant=lambda: 'acme').start())"
SESSIONS = "__import__('crdtcache.contrib.sessions').contrib.sessions.Sessions(cache)"


@pytest.fixture
def old(tmp_path_factory):
    with running(unpacked("0.15.0", tmp_path_factory)) as service:
        yield lambda expression: service(f"(lambda cache: {expression})(getattr(node, 'second', None))")


def test_plain_keys_open_as_shared_values_that_no_tenant_sees(old, tmp_path):
    old(OLD.format(f"listen=None, path={str(tmp_path)!r}"))
    old("[bool(cache.set('flag', True)), cache.incr('hits'), cache.cached(key='row')(lambda: 'of acme')()]")
    token = old(f"{SESSIONS}.log_in(1)")
    old("cache.close()")
    with Node(listen=None, path=tmp_path, tenant=tenant.get) as cache:
        assert (cache.shared["flag"], cache.shared["hits"], dict(cache)) == (True, 1, {})
        assert "of acme" not in [*cache.shared.values(), cache.shared.get("row\x1f#acme")]
        assert [Sessions(view).get(token) for view in (cache, cache.shared)] == [None, None]


def test_a_tenants_invalidation_of_a_tag_crosses_in_both_directions(old):
    with Node(listen="127.0.0.1:0", cluster="both", tenant=tenant.get) as cache:
        old(OLD.format(f"[{cache.status()['address']!r}], listen='127.0.0.1:0', cluster='both'"))
        assert old("cache.wait_ready(60)")
        cache.set("new", 1, tags=["one"])
        assert cache.wait_replicated(to=1, timeout=60).ok
        assert old("bool(cache.set('old', 1, tags=['other'])) and cache.wait_replicated(to=1, timeout=60).ok")
        cache.invalidate_tags("other")
        old("cache.invalidate_tags('one')")
        eventually(lambda: "new" not in cache and old("'old' not in cache"))
        old("cache.close()")


def test_a_rollback_brings_back_no_session_that_was_logged_out(old, tmp_path):
    start = OLD.format(f"listen=None, path={str(tmp_path)!r}")
    old(start)
    tokens = old(f"[{SESSIONS}.log_in(user, ttl=ttl) for user, ttl in [(1, None), (1, '30d'), (2, None), (1, None)]]")
    old("cache.close()")
    with Node(listen=None, path=tmp_path, tenant=tenant.get) as cache:
        sessions = Sessions(cache)
        sessions.log_out(tokens[0])
        asyncio.run(sessions.alog_out(tokens[1]))
        sessions.log_out_everywhere(2)
    old(start)
    assert old(f"[*map({SESSIONS}.get, {tokens})]") == [None, None, None, {"user": 1}]
    old("cache.close()")


def test_log_outs_cross_during_the_deploy(old):
    with Node(listen="127.0.0.1:0", cluster="both", tenant=tenant.get) as cache:
        old(OLD.format(f"[{cache.status()['address']!r}], listen='127.0.0.1:0', cluster='both'"))
        assert old("cache.wait_ready(60)")
        sessions = Sessions(cache)
        of_old = old(f"{SESSIONS}.log_in(1)")
        of_new = sessions.log_in(2)
        assert cache.wait_replicated(to=1, timeout=60).ok
        assert old(f"{SESSIONS}.get({of_old!r})") == {"user": 1}
        sessions.log_out(of_old)
        old(f"{SESSIONS}.log_out_everywhere(2)")
        eventually(lambda: sessions.get(of_new) is None and old(f"{SESSIONS}.get({of_old!r})") is None)
        old("cache.close()")


DJANGO = """
import django
from django.conf import settings
from importlib import import_module

options = dict(peers={peers}, listen="127.0.0.1:0", control=False, cluster="both", tenant=lambda: "acme")
settings.configure(
    SECRET_KEY="of a test",
    INSTALLED_APPS=["django.contrib.sessions"],
    SESSION_ENGINE="django.contrib.sessions.backends.{engine}",
    DATABASES=dict(default=dict(ENGINE="django.db.backends.sqlite3", NAME={database!r})),
    CACHES=dict(default=dict(BACKEND="crdtcache.contrib.django.CrdtCache", OPTIONS=options)),
)
django.setup()
import_module("django.core.management").call_command("migrate", verbosity=0)
cache = import_module("django.core.cache").cache.node
cache.start()
Store = import_module(settings.SESSION_ENGINE).SessionStore

def log_in():
    session = Store()
    session["user"] = "Ada"
    session.save()
    return session.session_key
"""


@pytest.mark.long
@pytest.mark.parametrize("engine", ["cache", "cached_db"])
def test_djangos_log_outs_cross_during_the_deploy(engine, tmp_path, tmp_path_factory):
    needed("django")

    def site(service, peers):
        code = DJANGO.format(peers=peers, engine=engine, database=str(tmp_path / "db"))
        service(f"setattr(node, 'site', dict(crdtcache=crdtcache)) or exec({code!r}, node.site)")
        return lambda expression: service(f"eval({expression!r}, node.site)")

    def check_log_out(logs_in, logs_out):
        gone = logs_in("log_in()")
        kept = logs_in("log_in()")
        assert logs_in("cache.wait_replicated(to=1, timeout=60).ok")
        logs_out(f"Store({gone!r}).flush()")
        eventually(lambda: logs_in(f"Store({gone!r}).get('user')") is None)
        assert logs_in(f"Store({kept!r}).get('user')") == "Ada"

    with running(unpacked("0.15.0", tmp_path_factory)) as first, running(TOP) as second:
        old = site(first, [])
        new = site(second, [old("cache.status()['address']")])
        assert new("cache.wait_ready(60)")
        check_log_out(old, new)
        if engine == "cached_db":
            check_log_out(new, old)
        for each in old, new:
            each("cache.close()")
