"""The bridge beside a Redis that is silent, full or shared, and the commands' checks of their own results."""

import asyncio
import re
import secrets
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache.backends.locmem import LocMemCache
from django.core.cache.backends.redis import RedisCache
from flask import Flask
from flask_caching import Cache

from crdtcache import NoAnswer, Node
from crdtcache.contrib.bridge import copying, django, flask
from crdtcache.contrib.bridge.__main__ import copy, report
from crdtcache.contrib.bridge.sides import RedisSide
from crdtcache.timeouts import TIMEOUTS
from tests.redis_servers import RedisServer, frozen
from tests.system.contrib.test_bridge import DJANGO_REDIS, both_steps, bridge, nodes, send_counts, sent, server  # noqa: F401

# ruff: noqa: F811 - the fixtures are imported

SESSION = "django.contrib.sessions.cache"
LENIENT = {"backend": DJANGO_REDIS, "options": {"IGNORE_EXCEPTIONS": True}}


def session_in(cache, key=None):
    session = SessionStore(key)
    session._cache = cache
    return session


def verdict_on(caches, capsys):
    capsys.readouterr()
    for both in caches.values():
        send_counts(both)
    report(caches)
    return capsys.readouterr().out.splitlines()[-1]


# ---- an outage of Redis ----------------------------------------------------------------------------------------------


def test_no_read_of_crdtcache_waits_for_a_frozen_redis(bridge, server):
    cache = bridge("crdtcache", options={"socket_timeout": 120})
    cache.set("page", "text")
    sent(cache)

    def reads():
        return cache.get("page"), cache.get_many(["page"]), "page" in cache, asyncio.run(cache.aget("page"))

    with ThreadPoolExecutor(1) as pool, frozen(server.process):
        assert pool.submit(reads).result(30) == ("text", {"page": "text"}, True, "text")
    send_counts(cache._both)
    assert cache._both.evidence.totals()["reads"] == 4


@both_steps
def test_after_an_ignored_error_the_bridge_makes_no_calls_of_its_own(bridge, monkeypatch, read):
    with RedisServer() as gone:
        cache = bridge(read, url=gone.url, **LENIENT)
    asked = []
    monkeypatch.setattr(RedisSide, "records", lambda _, names: asked.append(names))
    cache.set("count", 1)
    cache.set_many({"a": 1, "b": 2})
    assert cache.get_or_set("page", "text") == "text"
    assert cache.incr("count") == (2 if read == "crdtcache" else None)
    assert (cache.add("lock", "token"), cache.new.get("lock"), asked) == (False, None, [])


def test_users_log_in_and_out_while_the_redis_of_step_4_is_down(bridge):
    with RedisServer() as gone:
        cache = bridge("crdtcache", url=gone.url, **LENIENT)
    session = session_in(cache)
    session["user"] = "Ada"
    session.save()
    key = session.session_key
    assert session_in(cache, key)["user"] == "Ada"
    session.flush()
    assert "user" not in session_in(cache, key)


def test_a_log_in_fails_soon_while_the_redis_of_step_3_is_down(bridge, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "bridge_log_in_s", 0.05)
    with RedisServer() as gone:
        cache = bridge("redis", url=gone.url, **LENIENT)
    with pytest.raises(NoAnswer, match="Redis"):
        session_in(cache).create()


def flask_cache(server, node, app=None, **config):
    ours = {"CACHE_TYPE": "crdtcache.contrib.bridge.flask.Bridge", "CACHE_OPTIONS": {"node": node}}
    app = app or Flask(__name__)
    extension = Cache(app, config={**ours, "CACHE_REDIS_URL": server.url, **config})
    return app.extensions["cache"][extension]


@both_steps
@pytest.mark.usefixtures("bridge")
def test_counters_of_flask_live_as_long_as_on_redis(server, cluster, read):
    cache = flask_cache(server, cluster[0], CACHE_BRIDGE_READ=read, CACHE_KEY_PREFIX="shop")
    with cache._both.redis.client:
        assert (cache.inc("up"), cache.dec("down"), cache.add("window", 1, 500), cache.inc("window")) == (
            1,
            -1,
            True,
            2,
        )
        sent(cache)
    assert (cluster[0].ttl("shop:up"), cluster[0].ttl("shop:down")) == (None, None)
    assert 400 < cluster[0].ttl("shop:window") <= 500


# ---- copy ------------------------------------------------------------------------------------------------------------


@pytest.mark.sampled
@pytest.mark.parametrize("own", [{"maxsize": 20}, {"maxsize": 1_000}, {"follow": True}])
def test_a_copy_into_too_small_a_cache_fails_with_the_size_that_is_enough(bridge, capsys, own):
    def copy_into(**limits):
        with (
            Node(listen="127.0.0.1:0", control=False, **limits) as site,
            Node(peers=[site.status()["address"]], listen="127.0.0.1:0", control=False, **own) as command,
        ):
            cache = bridge(node=command)
            cache.old.set_many({f"{SESSION}{number}": "x" * 10_000 for number in range(150)})
            return copy({"default": cache._both}), len(list(site))

    status, kept = copy_into(maxsize=20)
    assert (status, kept) == (1, 20)
    said = capsys.readouterr().err
    advice = re.search(r"has not kept 130 values.*maxsize=(\d+) and max_bytes=(\d+MB)", said)
    assert advice, said
    assert "the last copy has failed" in verdict_on({"default": bridge()._both}, capsys)
    assert copy_into(maxsize=int(advice[1]), max_bytes=advice[2]) == (0, 150)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="a replica process needs Unix sockets")
def test_a_site_on_one_host_is_copied_into_its_replica_process_if_it_is_up(bridge):
    settings = {"listen": "127.0.0.1:0", "one_copy_per_host": "process", "cluster": f"shop-{secrets.token_hex(4)}"}
    with Node(**settings) as command:
        cache = bridge(node=command)
        cache.old.set("page", "text")
        with pytest.raises(copying.CopyFailed, match="has no peers"):
            copy({"default": cache._both})
        with Node(**settings) as site:
            assert site.wait_ready(60)
            assert copy({"default": cache._both}) == 0
            assert site.fetch(":1:page") == "text"


def test_both_copies_leave_the_keys_of_other_programs_and_versions_of_other_aliases_alone(bridge, server):
    other = RedisCache(server.url.replace("127.0.0.1", "localhost"), {"KEY_PREFIX": "shop", "VERSION": 7})
    before, after = bridge(KEY_PREFIX="shop"), bridge("crdtcache", KEY_PREFIX="shop")
    before.set_many({"edited": "old", "deleted": 1})
    server.client.mset({"shop:order_number": 1_000, "shop:2026:invoices": 10})
    other.set("logged-out", 1)
    assert copy(django.bridges_among({"default": before, "other": other}), skipped=["*:invoices"]) == 0
    server.client.mset({"shop:order_number": 1_500, "shop:2026:invoices": 20, "shop:new_number": 1})
    other.delete("logged-out")
    other.set("logged-in", 2)
    after.new.set("edited", "new")
    after.new.delete("deleted")
    assert copy(django.bridges_among({"default": after, "other": other}), back=True, skipped=["*:invoices"]) == 0
    assert after.old.get_many(["edited", "deleted"]) == {"edited": "new"}
    assert server.client.mget("shop:order_number", "shop:2026:invoices", "shop:new_number") == [b"1500", b"20", b"1"]
    assert other.get_many(["logged-out", "logged-in"]) == {"logged-in": 2}
    other._cache.get_client().connection_pool.disconnect()


def test_the_copy_back_sets_no_counter_back_that_only_looks_like_a_key_of_django(bridge, server):
    before, after = bridge(KEY_PREFIX="shop"), bridge("crdtcache", KEY_PREFIX="shop")
    before.set_many({"equal": 1, "page": "old"}, version=2)
    server.client.set("shop:2026:invoices", 10)
    assert copy({"default": before._both}) == 0
    server.client.mset({"shop:2026:invoices": 20, "shop:2027:invoices": 1})
    after.new.set("page", "new", version=2)
    with pytest.raises(copying.CopyFailed, match=r"2 numbers.*'shop:2026:invoices'.*--skip"):
        copy({"default": after._both}, back=True)
    assert copy({"default": after._both}, back=True, skipped=["*:invoices"]) == 0
    assert server.client.mget("shop:2026:invoices", "shop:2027:invoices") == [b"20", b"1"]
    assert after.old.get("page", version=2) == "new"


def test_an_alias_with_the_same_keys_stops_the_copy_back_and_the_report_says_so_before(bridge, server, alone, capsys):
    apart = {"local": LocMemCache("", {}), "database": bridge(url=f"{server.url}/1").old, "second": bridge("crdtcache")}
    assert copy(django.bridges_among({"default": bridge("crdtcache"), **apart}), back=True) == 0
    for other in (bridge(url=server.url.replace("127.0.0.1", "localhost")).old, bridge("crdtcache", alone)):
        with pytest.raises(copying.CopyFailed, match="keys of sessions"):
            copy(django.bridges_among({"default": bridge("crdtcache"), "sessions": other}), back=True)
        caches = django.bridges_among({"default": bridge(), "sessions": other})
        assert "no rollback is possible" in verdict_on(caches, capsys)


@pytest.mark.usefixtures("bridge")
def test_the_copy_back_of_flask_leaves_a_cache_with_a_longer_prefix_alone(server, cluster):
    app = Flask(__name__)
    other = flask_cache(server, None, app, CACHE_TYPE="RedisCache", CACHE_OPTIONS=None, CACHE_KEY_PREFIX="shop_carts")
    cache = flask_cache(server, cluster[0], app, CACHE_BRIDGE_READ="crdtcache", CACHE_KEY_PREFIX="shop")
    with cache._both.redis.client, other._write_client:
        other.set("ada", ["book"])
        cache._both.old.set("deleted", 1)
        cache._both.new.delete("deleted")
        assert copy(flask.bridges_among([other, cache]), back=True) == 0
        assert (other.get("ada"), cache._both.old.get("deleted")) == (["book"], None)


def test_the_copy_back_deletes_a_value_that_only_redis_still_has_only_on_request(bridge, cluster, capsys):
    cache = bridge("crdtcache")
    cache.set("key", "value")
    assert cluster.converged(60)
    assert all(node.evict(":1:key") for node in cluster)
    outcomes = [
        (copy({"default": cache._both}, back=True, evicted=evicted), cache.old.get("key"))
        for evicted in (None, "keep", "delete")
    ]
    assert outcomes == [(1, "value"), (0, "value"), (0, None)]
    assert "--evicted keep" in capsys.readouterr().err


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("filler", ["page", SESSION])
def test_a_rollback_to_a_full_redis_keeps_all_active_users(bridge, monkeypatch, capsys, filler):
    monkeypatch.setattr(TIMEOUTS, "bridge_lag_s", 1.0)  # Redis measures the age of a key in seconds
    with RedisServer("--maxmemory", "3mb", "--maxmemory-policy", "allkeys-lru") as full:
        cache, users = bridge("crdtcache", url=full.url), [f"{SESSION}user{number}" for number in range(50)]
        cache.set_many(dict.fromkeys(users, "logged in"))
        time.sleep(1.1)
        for first in range(0, 1_000, 10):
            cache.set_many({f"{filler}{number}": "x" * 5_000 for number in range(first, first + 10)})
        time.sleep(1.1)  # among keys of one age, Redis may evict any, and so also the record of the next reads
        assert len(cache.get_many(users)) == 50
        send_counts(cache._both)
        assert len(cache.old.get_many(users)) < 25
        status, said = copy({"default": cache._both}, back=True), capsys.readouterr()
        assert status == (filler == SESSION)
        assert "Redis is full" in (said.err if status else said.out)
        assert len(cache._both.evidence.last_reads()) == 50  # a repeated copy needs them
        assert len(bridge("redis", url=full.url).get_many(users)) == 50


def test_redis_learns_which_keys_are_read_from_crdtcache(bridge, server):
    cache, before = bridge("crdtcache"), server.calls("touch")
    cache.set("page", "text")
    cache.get("page")
    send_counts(cache._both)
    assert server.calls("touch") == before + 1


# ---- report ----------------------------------------------------------------------------------------------------------


def test_a_rollback_ends_the_record_of_the_copy(bridge):
    both = bridge("crdtcache")._both
    both.evidence.reset("copied")
    assert copy({"default": both}, back=True) == 0
    assert not both.evidence.totals()["copied"]


def test_the_verdict_is_to_switch_only_after_a_copy_and_enough_equal_reads(bridge, capsys):
    cache, keys = bridge(), [f"key{number}" for number in range(100)]
    caches = django.bridges_among({"default": cache, "second": bridge()})
    cache.old.set_many(dict.fromkeys(keys, 1))
    cache.get_many(keys)
    assert re.match(r"verdict: not yet. default, second: no copy.*lacked 100 of 100", verdict_on(caches, capsys))
    assert copy(caches) == 0
    assert "only 0 values were compared" in verdict_on(caches, capsys)
    report(caches, reset=True)
    cache.get_many(keys)
    assert verdict_on(caches, capsys).startswith("verdict: switch")
    cache.old.set("key0", 2)
    cache.get("key0")
    assert "1 of 101 values differed" in verdict_on(caches, capsys)
    assert "already" in verdict_on({"default": bridge("crdtcache")._both}, capsys)
