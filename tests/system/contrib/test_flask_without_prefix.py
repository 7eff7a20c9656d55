"""Flask-Caching without a prefix keeps apart from the other services of its cluster."""

import flask
import pytest

from crdtcache import Node
from crdtcache.contrib.flask import CrdtCache
from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import FakeClock, LocalCluster


@pytest.fixture
def node():
    with LocalCluster(2) as (node, _):
        yield node


@pytest.mark.parametrize("key", ["user:42", ("user", 42)])
def test_it_neither_reads_nor_changes_what_others_have_stored_before_its_start(tmp_path, key):
    clock = FakeClock()
    with Node(listen=None, path=tmp_path, clock=clock) as node:
        node.set_many({key: "theirs", "count": 5}, ttl="1h")
    clock.tick(10)
    with Node(listen=None, path=tmp_path, clock=clock) as node:
        cache = CrdtCache(node)
        assert (cache.get(key), cache.has(key), cache.delete(key), cache.inc("count")) == (None, False, False, 1)
        assert cache.add(key, "ours")
        assert cache.get(key) == "ours"
        cache.clear()
        assert (node[key], node["count"]) == ("theirs", 5)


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
