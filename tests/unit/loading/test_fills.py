"""A `set` after a miss in the same request is a fill: a removal in between beats it, and nothing else does."""

import asyncio
from contextlib import contextmanager, nullcontext, suppress
from contextvars import Context

import pytest

from crdtcache import EncodeError, Node
from crdtcache.process import request_scope
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster


@contextmanager
def request():
    scope = request_scope.begin({"REQUEST_METHOD": "GET"}, request)
    try:
        yield
    finally:
        request_scope.end(scope, request)


def elsewhere(function, *arguments, **options):
    """Call `function` in the request of somebody else."""
    return Context().run(request()(function), *arguments, **options)


def fill(cache, key, value):
    assert cache.get(key) is None
    return cache.set(key, value)


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    return Node(listen=None, ttl="1h", clock=clock, region="eu")


def item_or_none(cache, key):
    try:
        return cache[key]
    except KeyError:
        return None


LOOKUPS = {
    "get": lambda cache, key: cache.get(key),
    "item": item_or_none,
    "in": lambda cache, key: key in cache,
    "get_many": lambda cache, key: cache.get_many([key]),
    "fetch": lambda cache, key: cache.fetch(key),
    "afetch": lambda cache, key: asyncio.run(cache.afetch(key)),
}
WRITES = {
    "set": lambda cache, key: cache.set(key, "old"),
    "item": lambda cache, key: cache.__setitem__(key, "old"),
    "ttl": lambda cache, key: cache.set(key, "old", 60),
    "tags": lambda cache, key: cache.set(key, "old", tags=iter(["team"])),
    "set_many": lambda cache, key: cache.set_many({"other": 1, key: "old"}),
    "aset": lambda cache, key: asyncio.run(cache.aset(key, "old")),
}
REMOVALS = {
    "delete": lambda cache: cache.delete("row:1"),
    "delete_many": lambda cache: cache.delete_many(["row:1"]),
    "pop": lambda cache: cache.pop("row:1", None),
    "clear": lambda cache: cache.clear(),
    "namespace": lambda cache: cache.namespace("row").clear(),
}


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("lookup", LOOKUPS)
def test_a_delete_after_the_miss_beats_the_set(cache, lookup, write):
    with request():
        assert not LOOKUPS[lookup](cache, "row:1")
        elsewhere(cache.delete, "row:1")
        WRITES[write](cache, "row:1")
        assert cache["row:1"] == "old", "the request reads its own value"
    assert "row:1" not in cache
    assert cache.stats()["dropped_fills"] == 1


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("removal", REMOVALS)
def test_a_removal_before_the_miss_drops_nothing(cache, removal, write):
    elsewhere(REMOVALS[removal], cache)
    with request():
        cache.get("row:1")
        WRITES[write](cache, "row:1")
    assert cache["row:1"] == "old"


@pytest.mark.parametrize("pause_s", [0, 0.01, 5])
@pytest.mark.parametrize("removal", REMOVALS)
def test_a_slow_fill_does_not_replace_the_one_after_the_removal(cache, clock, removal, pause_s):
    with request():
        cache.get("row:1")
        clock.tick(0.01)
        elsewhere(REMOVALS[removal], cache)
        clock.tick(pause_s)
        elsewhere(fill, cache, "row:1", "new")
        assert cache.set("row:1", "old") is None
    assert cache["row:1"] == "new"


@pytest.mark.parametrize("pause_s", [0, 0.01, 5])
@pytest.mark.parametrize("other", [Node.set, fill, lambda cache, key, _: cache.incr(key), Node.add])
def test_a_fill_replaces_other_values(cache, clock, other, pause_s):
    with request():
        cache.get("row:1")
        clock.tick(pause_s)
        elsewhere(other, cache, "row:1", "theirs")
        assert cache.set("row:1", "mine") == cache.version("row:1")
    assert cache["row:1"] == "mine"


@pytest.mark.parametrize("removal", REMOVALS)
def test_a_set_after_an_own_removal_is_a_write(cache, removal):
    with request():
        cache.get("row:1")
        REMOVALS[removal](cache)
        cache["row:1"] = "mine"
    assert cache["row:1"] == "mine"


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize("is_used_again", [False, True])
def test_an_invalidation_of_its_tag_beats_a_fill(cache, exists, is_used_again):
    if exists:
        cache.set("logo", 1, tags=["team"])
    with request():
        cache.get("roster")
        elsewhere(cache.invalidate_tags, "team")
        if is_used_again:
            elsewhere(cache.set, "logo", 2, tags=["team"])
        cache.set("roster", "old", tags=["team"])
    assert "roster" not in cache


def test_a_fill_keeps_its_tags_and_its_expiry(cache):
    cache.invalidate_tags("team")
    with request():
        cache.get("roster")
        cache.set("roster", ["Ada"], 60, tags=["team"])
    assert (cache["roster"], cache.ttl("roster")) == (["Ada"], 60)
    cache.invalidate_tags("team")
    assert "roster" not in cache


def test_a_batch_drops_only_the_deleted_keys(cache):
    with request():
        cache.get_many(range(500))
        elsewhere(cache.delete_many, range(0, 500, 2))
        cache.set_many(dict.fromkeys(range(501), "row"))
    assert sorted(cache) == [*range(1, 500, 2), 500]


def test_a_batch_with_an_invalid_value_stores_no_fill(cache):
    with request():
        cache.get_many(["a", "b"])
        with pytest.raises(EncodeError):
            cache.set_many({"a": 1, "c": object()})
    assert not cache


def test_each_node_has_its_own_misses(cache):
    second = Node(listen=None)
    second["row:1"] = "old"
    with request():
        cache.get("row:1")
        row = second["row:1"]
        elsewhere(cache.delete, "row:1")
        cache["row:1"] = row
    assert "row:1" not in cache


def test_a_delete_of_the_plain_key_beats_a_regional_fill(cache):
    users = cache.namespace("user", regional=True)
    with request():
        users.get_many(["ada", "bob"])
        elsewhere(cache.delete, "user:ada")
        users.update(ada="old", bob="kept")
    assert dict(users) == {"bob": "kept"}


def test_a_session_is_no_fill(cache):
    sessions = cache.namespace("session", ttl="30m", sliding=True)
    with request():
        sessions.get("token")
        elsewhere(sessions.delete, "token")
        sessions["token"] = "new"
    assert sessions["token"] == "new"


def test_outside_a_request_and_long_after_the_miss_a_set_is_a_write(cache, clock):
    cache.get("script")
    with request():
        cache.get("late")
        elsewhere(cache.delete_many, ["script", "late"])
        clock.tick(31)
        cache["late"] = 1
    cache["script"] = 1
    assert sorted(cache) == ["late", "script"]


def test_no_result_keeps_a_dropped_value(cache):
    page = cache.cached(key="page")(lambda: cache.get("row:1"))
    with request():
        cache.get("row:1")
        elsewhere(cache.delete, "row:1")
        cache["row:1"] = "old"
        assert page() == "old"
    assert page() is None


def test_a_delete_that_is_still_on_its_way_beats_a_fill():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        europe, america = cluster
        cluster.cut("eu", "us")
        with request():
            america.get_many(["plain", "tagged"])
            elsewhere(europe.delete_many, ["plain", "tagged"])
            america["plain"] = "old"
            america.set("tagged", "old", tags=["team"])
        cluster.heal()
        assert cluster.converged()
        assert not europe.get_many(["plain", "tagged"])
        assert not america.get_many(["plain", "tagged"])


# ---- in a transaction ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("removal", REMOVALS)
def test_a_removal_is_repeated_at_the_end_of_the_transaction(cache, removal):
    cache["row:1"] = "old"
    with cache.deferred():
        REMOVALS[removal](cache)
        assert "row:1" not in cache
        elsewhere(fill, cache, "row:1", "old")
    assert "row:1" not in cache


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("removal", REMOVALS)
def test_the_repeat_spares_what_the_transaction_has_stored(cache, removal, write):
    with cache.deferred():
        REMOVALS[removal](cache)
        WRITES[write](cache, "row:1")
    assert cache["row:1"] == "old"


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.parametrize("removal", REMOVALS)
def test_the_repeat_spares_the_own_default(removal, nodes):
    with MemoryCluster(2) if nodes > 1 else nullcontext([Node(listen=None)]) as (cache, *_):
        with cache.deferred():
            REMOVALS[removal](cache)
            assert cache.setdefault("row:1", "code") == "code"
        assert cache["row:1"] == "code"


@pytest.mark.parametrize("removal", REMOVALS)
def test_the_repeat_removes_what_has_replaced_the_own_value(cache, removal):
    with cache.deferred():
        REMOVALS[removal](cache)
        cache["row:1"] = "new"
        elsewhere(cache.set, "row:1", "old")
    assert "row:1" not in cache


def test_the_repeat_spares_the_lock_and_the_counter_of_others(cache):
    with cache.deferred():
        cache.delete_many(["lock", "attempts"])
        assert elsewhere(cache.add, "lock", "theirs", 60, confirm="region")
        elsewhere(cache.incr, "attempts")
    assert (cache["lock"], cache["attempts"]) == ("theirs", 1)


def test_a_fill_acts_at_once_and_outlasts_a_rollback(cache):
    with request(), suppress(ZeroDivisionError), cache.deferred():
        fill(cache, "attempts", 1)
        assert elsewhere(cache.get, "attempts") == 1
        raise ZeroDivisionError
    assert cache["attempts"] == 1


def test_the_commit_leaves_a_write_that_has_followed_a_fill(cache):
    with request(), cache.deferred():
        fill(cache, "banner", "old")
        elsewhere(cache.set, "banner", "new")
    assert cache["banner"] == "new"


@pytest.mark.parametrize("removal", REMOVALS)
def test_the_repeat_spares_the_own_fill(cache, removal):
    with request(), cache.deferred():
        REMOVALS[removal](cache)
        fill(cache, "row:1", "new")
    assert cache["row:1"] == "new"


@pytest.mark.parametrize("ttl", [60, None])
def test_a_repeated_clear_spares_the_own_code_and_counter(cache, ttl):
    with cache.deferred():
        cache.clear()
        assert cache.add("code", "used", ttl, confirm="region")
        cache.incr("attempts", 2)
    assert dict(cache) == {"code": "used", "attempts": 2}


def test_later_writes_build_on_a_fill(cache):
    with request(), cache.deferred():
        cache.get_many(["count", "taken", "replaced"])
        cache.set_many({"count": 5, "taken": "first", "replaced": "first"})
        assert cache.incr("count") == 6
        assert not cache.add("taken", "second")
        cache["replaced"] = "second"
    assert dict(cache) == {"count": 6, "taken": "first", "replaced": "second"}
