"""In a worker, a read of a session asks and writes nothing while much of its TTL is left. The replica extends it."""

import tempfile
from pathlib import Path

import pytest

from crdtcache.core.entry import EXPIRES
from crdtcache.native import extension
from tests.system.followers.support import Worker, eventually

pytestmark = [
    pytest.mark.skipif(not hasattr(extension, "SharedMemoryWriter"), reason="needs Linux and the extension"),
    pytest.mark.slow,
]

PROGRAM = """
import asyncio
from crdtcache.contrib.sessions import Sessions
from crdtcache.timeouts import TIMEOUTS

TIMEOUTS.upstream_ns = 30 * 10**9
sessions = Sessions(cache, "30m")
carts = cache.namespace("cart", ttl="30m", sliding=True)

def confirm():
    assert cache.wait_replicated(to="region", timeout=30)
    time.sleep(0.003)  # shared memory shows no entry of the current millisecond

def traffic():
    connection = cache._assembly.roles.connection
    return connection.asked, connection.follower.written

def is_local(read):
    confirm()
    before = traffic()
    assert read()
    return traffic() == before

def django_store(key=None):
    from django.conf import settings
    if not settings.configured:
        backend = {"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {"SLIDING": True}}
        settings.configure(SECRET_KEY="k" * 50, SESSION_COOKIE_AGE=1_800, CACHES={"default": backend})
        from django.core.cache import caches
        from crdtcache.contrib._shared.first_use import FirstUse
        caches["default"]._first_use = FirstUse(cache, 60)
    from django.contrib.sessions.backends.cache import SessionStore
    return SessionStore(key)

def django_log_in():
    store = django_store()
    store["user"] = 7
    store.save()
    return store.session_key, store._cache.make_key(store.cache_key)

def django_visit(key):
    store = django_store(key)
    return store["user"] == 7 and store.save() is None

def flask_backend():
    from flask import Flask
    from flask_caching import Cache
    options = {"node": cache, "SLIDING": True}
    config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": options}
    app = Flask("shop")
    app.secret_key = "k" * 50
    return next(iter(Cache(app, config=config).app.extensions["cache"].values()))

def flask_log_in(name):
    backend = flask_backend()
    backend.set(name, {"user": 7}, 1_800)
    return name, backend._key(name)

def flask_visit(name):
    backend = flask_backend()
    return backend.set(name, backend.get(name), 1_800)

def log_in(user=7):
    token = sessions.log_in(user)
    return token, f"session:{token}"

def fill_cart(name):
    carts.set(name, [1], tags=["carts"])
    return name, carts.key(name)
"""
# How to begin a session, which gives its token and its key; and how to use that token.
VISITS = {
    "Sessions.get": ("log_in()", "sessions.get({!r})"),
    "Sessions.aget": ("log_in()", "asyncio.run(sessions.aget({!r}))"),
    "namespace.get": ("fill_cart('a')", "carts.get({!r})"),
    "namespace.afetch": ("fill_cart('b')", "asyncio.run(carts.afetch({!r}))"),
    "Django": ("django_log_in()", "django_visit({!r})"),
    "Flask-Session": ("flask_log_in('session:c')", "flask_visit({!r})"),
}
# No keepalive comes in the middle of a test that takes a few ms.
RARE_KEEPALIVES = """
import dataclasses
tuning = dataclasses.replace(cache._assembly.settings.tuning, keepalive_ms=15_000, silent_ms=60_000)
cache.close()
cache = Node(**json.loads(sys.argv[1]), tuning=tuning).start()
"""


def prepare(worker, program=PROGRAM):
    assert worker(f"exec({program!r}, globals()) or cache.wait_ready(60)") is True


@pytest.fixture(scope="module")
def folder():
    with tempfile.TemporaryDirectory() as folder:
        yield Path(folder)


@pytest.fixture(scope="module")
def processes(folder):
    """A replica, a worker of its host, and the replica of another host."""
    with (
        Worker(folder) as replica,
        Worker(folder, replica.address) as worker,
        Worker(folder, replica.address, one_copy_per_host=False) as peer,
    ):
        for each in (replica, worker, peer):
            prepare(each)
        yield replica, worker, peer


def aged(peer, begin, left="20m"):
    """Begin a session on another host, and leave it so much time. Returns its token and key."""
    token, key = peer(begin)
    assert peer(f"cache.touch({key!r}, {left!r}) and confirm()") is None
    return token, key


@pytest.mark.parametrize(("begin", "visit"), VISITS.values(), ids=VISITS)
def test_a_visit_asks_and_writes_nothing_and_all_hosts_get_its_extension(processes, begin, visit):
    _, worker, peer = processes
    token, key = aged(peer, begin)
    version = peer(f"cache.version({key!r})")
    assert worker(f"is_local(lambda: {visit.format(token)})") is True
    assert 1_800 < worker(f"cache.ttl({key!r})") <= 1_860
    eventually(lambda: 1_800 < peer(f"cache.ttl({key!r})") <= 1_860)
    assert peer(f"cache.version({key!r})") == version


@pytest.mark.parametrize(("begin", "visit"), VISITS.values(), ids=VISITS)
def test_a_visit_near_the_end_extends_at_once(processes, begin, visit):
    _, worker, peer = processes
    token, key = aged(peer, begin, left="14m")
    assert worker(f"is_local(lambda: {visit.format(token)})") is False
    eventually(lambda: 1_800 < peer(f"cache.ttl({key!r})") <= 1_860)


ENTRIES = {
    "a counter": ("carts", "'count'", "incr({})"),
    "a pin": ("carts", "'pin'", "set({}, 1, pin=True)"),
    "a long key": ("carts", "'k' * 5_000", "set({}, 1)"),
    "a tuple key": ("carts", "(7, b'x')", "set({}, 1)"),
    "a large value": ("carts", "'large'", "set({}, 'x' * 300_000, tags=['large'])"),
    "a regional value": ("cache.namespace('near', ttl='30m', sliding=True, regional=True)", "'k'", "set({}, 1)"),
}


@pytest.mark.parametrize(("space", "key", "write"), ENTRIES.values(), ids=ENTRIES)
def test_the_replica_extends_each_kind_of_entry(processes, space, key, write):
    _, worker, peer = processes
    assert peer(f"{space}.{write.format(key)} and {space}.touch({key}, '20m') and confirm()") is None
    written = worker("traffic()[1]")
    assert worker(f"[bool({space}.fetch({key})), confirm(), traffic()[1]]") == [True, None, written]
    assert 1_800 < peer(f"{space}.ttl({key})") <= 1_860


@pytest.mark.parametrize("store", ["setdefault", "get_or_set"])
def test_a_worker_extends_the_guard_of_a_regional_value_that_it_loads(processes, store):
    replica, worker, _ = processes
    space = "cache.namespace('codes', regional=True)"
    guard = f"cache._state.table.entries['codes:{store}']"
    assert replica(f"{space}.set({store!r}, 1, ttl=600) and {space}.touch({store!r}, 0.001) and confirm()") is None
    eventually(lambda: not replica(f"{store!r} in {space}"))
    assert worker(f"[{space}.{store}({store!r}, 2, ttl='1d'), confirm()]") == [2, None]
    assert replica(f"{guard}[{EXPIRES}] / 1_000 - time.time()") > 86_400


def test_wait_replicated_covers_an_extension(processes):
    _, worker, peer = processes
    token, key = aged(peer, "log_in()")
    assert worker(f"[sessions.get({token!r}), confirm()]") == [{"user": 7}, None]
    assert peer(f"cache.ttl({key!r})") > 1_800


@pytest.mark.parametrize("log_out", ["log_out({!r})", "log_out_everywhere(7)"])
@pytest.mark.parametrize("where", ["worker", "peer"])
def test_a_log_out_beats_an_extension(processes, log_out, where):
    _, worker, peer = processes
    token, _ = aged(peer, "log_in()")
    assert worker(f"is_local(lambda: sessions.get({token!r}))") is True
    assert {"worker": worker, "peer": peer}[where](f"sessions.{log_out.format(token)}") is None
    assert worker("confirm()") is None
    assert [each(f"sessions.get({token!r})") for each in processes] == [None] * 3


def test_the_token_of_an_ended_session_without_tags_extends_nothing(processes):
    """Such a session has ended only while the record of the log-out lasts, so it must not outlive that."""
    _, worker, peer = processes
    assert peer("cache.set('session:old', {'user': 8}, '20m') and sessions.log_out_everywhere(8)") is None
    assert worker("[sessions.get('old'), confirm()]") == [None, None]
    assert peer("cache.ttl('session:old')") <= 1_200


CHANGES = {
    "keep_ttl": ("carts.set('d', [2], keep_ttl=True)", 1_860),
    "a deadline": ("carts.expire('d', 1_500)", 1_500),
    "touch": ("carts.touch('d', 1_500)", 1_500),
    "set": ("carts.set('d', [2], 1_500)", 1_500),
}


@pytest.mark.parametrize(("change", "left_s"), CHANGES.values(), ids=CHANGES)
def test_a_change_after_a_read_has_the_result_that_it_has_in_a_replica(processes, change, left_s):
    replica, worker, peer = processes
    for reader in (replica, worker):
        _, key = aged(peer, "fill_cart('d')")
        assert reader(f"bool(carts.get('d') and {change})") is True
        assert left_s - 50 < reader(f"cache.ttl({key!r})") <= left_s
        assert reader("confirm()") is None
        assert left_s - 50 < peer(f"cache.ttl({key!r})") <= left_s


def test_a_write_that_keeps_the_ttl_has_the_noted_expiry(host):
    """The note may reach the replica just before this write, which would then bring the former expiry back."""
    with Worker(host) as replica, Worker(host, replica.address) as worker:
        prepare(replica, RARE_KEEPALIVES + PROGRAM)
        prepare(worker, RARE_KEEPALIVES + PROGRAM)
        assert replica("bool(carts.set('e', [1], '20m'))") is True
        assert worker("bool(carts.get('e') and carts.set('e', [2], keep_ttl=True))") is True
        eventually(lambda: replica("carts.peek('e')") == [2])
        assert replica("carts.ttl('e')") > 1_800


def test_a_worker_that_ends_hands_its_extensions_over(host):
    with Worker(host) as replica, Worker(host, replica.address) as worker:
        prepare(replica, RARE_KEEPALIVES + PROGRAM)
        prepare(worker, RARE_KEEPALIVES + PROGRAM)
        token, key = replica("log_in()")
        assert replica(f"cache.touch({key!r}, '20m')") is True
        assert worker(f"is_local(lambda: sessions.get({token!r}))") is True
        assert replica(f"cache.ttl({key!r})") <= 1_200
        worker.process.stdin.write("sys.exit()\n")  # without `close`
        worker.process.stdin.flush()
        assert worker.process.wait(30) == 0
        assert replica(f"cache.ttl({key!r})") > 1_800
