"""Flask-Caching without a prefix, beside workers of 0.13.0, which store its keys as they are."""

from __future__ import annotations

import pytest

from crdtcache.contrib._shared.former_keys import SHORT_S
from crdtcache.contrib._shared.internals import Internals
from crdtcache.contrib.flask import CrdtCache
from crdtcache.testing import LocalCluster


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
    assert not cache.has("hits")


def test_without_older_workers_the_values_of_others_stay(node):
    cache = CrdtCache(node)
    node["price"] = "theirs"
    assert cache.add("price", "ours")
    assert cache.delete("price")
    assert cache.set("price", "ours", 3_600)
    assert node["price"] == "theirs"
    assert node.ttl("flask_cache_:price") > SHORT_S
