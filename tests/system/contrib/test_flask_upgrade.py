"""Flask-Caching without a prefix, beside workers of 0.13.0, which store its keys as they are."""

import flask
import pytest

from crdtcache import Node
from crdtcache.contrib._shared.former_keys import SHORT_S
from crdtcache.contrib._shared.internals import Internals
from crdtcache.contrib.flask import CrdtCache
from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import FakeClock, LocalCluster


@pytest.fixture
def node():
    with LocalCluster(2) as (node, _):
        yield node


@pytest.fixture
def upgrade(monkeypatch):
    monkeypatch.setattr(Internals, "may_run_0_13", True)


@pytest.mark.usefixtures("upgrade")
@pytest.mark.parametrize("key", ["price", 7, ("price", 7)])
@pytest.mark.parametrize("change", [CrdtCache.delete, CrdtCache.delete_many, lambda cache, key: cache.set(key, "new")])
def test_a_change_ends_the_value_of_older_workers(node, key, change):
    node[key] = "old"
    change(CrdtCache(node, namespace="shop"), key)
    assert node[key] == "old"
    change(CrdtCache(node), key)
    assert key not in node


@pytest.mark.usefixtures("upgrade")
def test_a_value_that_older_workers_cannot_delete_ends_soon(node):
    cache = CrdtCache(node)
    for key in ("price", "session:1"):
        cache.set(key, "new", 3_600)
    assert node.ttl("flask_cache_:price") <= SHORT_S < node.ttl("session:1")


@pytest.mark.usefixtures("upgrade")
def test_a_code_is_taken_for_both_releases(node):
    cache = CrdtCache(node)
    assert cache.add("code", "begun", 3_600)
    assert not node.add("code", "again")
    cache.set("code", "done", 3_600)
    assert "code" in node
    assert node.ttl("flask_cache_:code") > SHORT_S


@pytest.mark.parametrize("value", ["used", 1])
def test_a_code_stays_redeemed_after_the_upgrade(node, value):
    cache = CrdtCache(node)
    assert cache._add("code", value, 600)
    assert not cache.add("code", value)
    assert cache.delete("code")
    assert cache.add("code", value)


@pytest.mark.usefixtures("upgrade")
def test_a_limit_of_older_workers_goes_on_and_expires(node):
    cache = CrdtCache(node)
    assert cache._add("hits", 0, 600)
    assert (cache.add("hits", 0, 600), cache.inc("hits"), cache.inc("hits")) == (False, 1, 2)
    assert node.ttl("hits") <= 600
    assert cache.get("hits") == 2


def test_without_older_workers_the_values_of_others_stay(node):
    cache = CrdtCache(node)
    node["price"] = "theirs"
    assert cache.add("price", "ours")
    assert cache.delete("price")
    assert cache.set("price", "ours", 3_600)
    assert node["price"] == "theirs"
    assert node.ttl("flask_cache_:price") > SHORT_S


@pytest.mark.parametrize("key", ["price", ("price", 7)])
@pytest.mark.parametrize(
    "change",
    [
        CrdtCache.delete,
        CrdtCache.delete_many,
        lambda cache, key: cache.set(key, "new", 5),
        lambda cache, _: cache.clear(),
    ],
)
def test_a_former_value_is_read_until_the_cache_changes_it(tmp_path, key, change):
    clock = FakeClock()
    with Node(listen=None, path=tmp_path, clock=clock) as node:
        node.set_many({key: "old", "count": 5}, ttl="1h")
    clock.tick(10)
    with Node(listen=None, path=tmp_path, clock=clock) as node:
        cache = CrdtCache(node)
        assert (cache.get_many(key), cache.has(key), cache.add(key, "other")) == (["old"], True, False)
        assert CrdtCache(node, namespace="shop").get(key) is None
        assert (cache.inc("count"), cache.inc("count"), cache.get("count")) == (6, 7, 7)
        change(cache, key)
        clock.tick(3_000)
        assert (cache.get(key), node[key]) == (None, "old")


def test_the_clear_of_a_session_cache_without_a_prefix_leaves_those_of_the_class_sessions(node):
    app, cache, sessions = flask.Flask(__name__), CrdtCache(node), Sessions(node)
    app.config["SESSION_CACHELIB"] = cache
    token = sessions.log_in(42)
    node["session:former"] = {"user": 42}
    with app.app_context():
        cache.set("session:new", {"user": 42})
        cache.clear()
        assert cache.get_many("session:new", "session:former") == [None, None]
    assert sessions.get(token) == {"user": 42}
