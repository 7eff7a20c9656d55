"""Which `set` is no fill, for how long a miss is noted, and what a fill keeps of a plain `set`."""

from contextlib import nullcontext, suppress

import pytest

from crdtcache import Node, ValueTooLarge
from crdtcache.cache.arguments import Deadline
from crdtcache.cache.fill_order import Fill
from crdtcache.cache.writing import Writer
from crdtcache.contrib._shared.internals import Internals
from crdtcache.core.entry import EXPIRES, VALUE
from crdtcache.core.order import Write, kind_of_write
from crdtcache.loading import fills
from crdtcache.testing import FakeClock
from tests.unit.loading.test_fills import elsewhere, fill, request


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    return Node(listen=None, ttl="1h", clock=clock, region="eu", max_value_bytes=1_000)


def entry_of(cache, key):
    assert key in cache or key.startswith("__tag__")
    return Internals(cache).loads.reader.visible(key)


def after_a_delete(cache, write):
    """Whether `write` stores "k", which somebody else has deleted since the miss."""
    with request():
        cache.get("k")
        elsewhere(cache.delete, "k")
        write()
    return "k" in cache


def test_a_set_with_a_condition_a_pin_or_a_deadline_is_no_fill(cache, clock):
    assert after_a_delete(cache, lambda: cache.set("k", 1, 60, pin=True))
    cache.delete("k")
    assert after_a_delete(cache, lambda: cache.set("k", 1, keep_ttl=True))
    cache.delete("k")
    deadline = Deadline(Internals(cache).loads.now_ms() / 1_000 + 60)
    assert after_a_delete(cache, lambda: cache.set("k", 1, expires_at=deadline))
    with request():
        cache.get("absent")
        assert cache.set("absent", 1, if_present=True) is None


@pytest.mark.replica_only("it holds the lock of the node")
@pytest.mark.parametrize("interrupting", ["get", "set"])
def test_the_calls_of_a_finalizer_are_no_part_of_the_request_that_it_interrupts(cache, interrupting):
    locks = {"get": nullcontext(), "set": nullcontext(), interrupting: cache._assembly.state.lock}
    with request():
        with locks["get"]:
            cache.get("k")
        elsewhere(cache.delete, "k")
        with locks["set"]:
            cache["k"] = 1
    cache.delete("other")  # the next change makes the postponed ones
    assert cache["k"] == 1


@pytest.mark.replica_only("it changes the map of the replica")
@pytest.mark.parametrize("tags", [[], ["team"]], ids=str)
def test_a_fill_that_the_map_refuses_is_tried_as_a_plain_set(cache, monkeypatch, tags):
    monkeypatch.setattr(type(cache._assembly.state.backend), "put_loaded", lambda *_, **__: None)
    monkeypatch.setattr(Writer, "set_stored", lambda *_: "plain")
    with request():
        cache.get("k")
        assert cache.set("k", 1, tags=tags) == "plain"


def test_a_fill_without_tags_is_stored_as_its_bare_value(cache):
    with request():
        cache.get("k")
        cache.set_many({"k": 7})
    assert entry_of(cache, "k")[VALUE] == 7


@pytest.mark.replica_only("a follower's clock cannot go back alone")
def test_a_miss_from_before_the_clock_was_set_back_makes_no_fill(cache, monkeypatch):
    loads = Internals(cache).loads
    with request():
        cache.get("k")
        now_ms = loads.now_ms()
        monkeypatch.setattr(loads, "now_ms", lambda: now_ms - 10)
        cache["k"] = 1
    assert kind_of_write(entry_of(cache, "k")) is Write.PLAIN


@pytest.mark.replica_only("only a private cache can be disabled")
def test_a_disabled_cache_neither_notes_a_miss_nor_stores_a_fill(cache):
    with request():
        cache.get_many(["noted", "dropped"])
        elsewhere(cache.delete, "dropped")
        cache["dropped"] = "old"
        with cache.disabled():
            assert cache.get("dropped") is None
            cache.get("unnoted")
            cache["noted"] = 1
        elsewhere(cache.delete, "unnoted")
        cache["unnoted"] = 1
    assert dict(cache) == {"unnoted": 1}


@pytest.mark.parametrize(("ttl", "found"), [(5, None), (60, "old"), (None, "old")])
def test_a_request_reads_its_dropped_value_until_that_expires(cache, clock, ttl, found):
    with request():
        cache.get("k")
        elsewhere(cache.delete, "k")
        cache.set("k", "old", ttl)
        clock.tick(10)
        assert cache.get("k") == found


@pytest.mark.parametrize("again", [lambda cache: cache.set("k", 2), lambda cache: cache.set_many({"k": 2})])
@pytest.mark.parametrize("first", [lambda cache: cache.set("k", 1), lambda cache: cache.set_many({"k": 1})])
def test_only_the_first_set_after_a_miss_is_a_fill(cache, first, again):
    assert after_a_delete(cache, lambda: (first(cache), again(cache)))
    cache.delete("k")
    with request():
        cache.get("k")
        first(cache)
        elsewhere(cache.delete, "k")
        again(cache)
    assert cache["k"] == 2


def test_a_request_forgets_its_misses_beyond_a_limit(cache, monkeypatch):
    monkeypatch.setattr(fills, "_MOST_NOTES", 2)
    with request():
        for key in "abc":
            cache.get(key)
        elsewhere(cache.delete_many, [*"abc"])
        cache.set_many(dict.fromkeys("abc", 1))
    assert sorted(cache) == ["a", "b"]


def test_a_batch_returns_the_version_of_its_last_write(cache):
    with request():
        cache.get_many(["filled", "dropped", "dropped too"])
        elsewhere(cache.delete_many, ["dropped", "dropped too"])
        assert cache.set_many([("filled", 1), ("dropped", 1)]) == cache.version("filled") is not None
        assert cache.set_many({"plain": 1, "dropped too": 1}) == cache.version("plain") is not None


@pytest.mark.parametrize("tags", [[], ["team"]], ids=str)
def test_a_fill_takes_the_same_sizes_as_a_plain_set(cache, tags):
    def largest(key):
        for size in range(1_000, 0, -1):
            with suppress(ValueTooLarge), request():
                cache.get("filled")
                cache.set(key, b"x" * size, tags=tags)
                return size
        return 0

    assert largest("filled") == largest("plain!") > 0


@pytest.mark.parametrize("many", [False, True])
def test_only_a_stored_fill_counts_as_a_write(cache, many):
    write = (lambda key: cache.set_many({key: 1})) if many else (lambda key: cache.set(key, 1))
    with request():
        cache.get_many(["kept", "dropped"])
        elsewhere(cache.delete, "dropped")
        before = cache.stats()["writes"]
        write("kept")
        assert cache.stats()["writes"] == before + 1
        write("dropped")
        assert cache.stats()["writes"] == before + 1


@pytest.mark.parametrize("other", ["incr", "pin"])
def test_a_fill_replaces_a_counter_and_a_pin_as_a_plain_set_does(cache, clock, other):
    with request():
        cache.get("k")
        clock.tick(0.01)
        elsewhere(cache.incr, "k", 5) if other == "incr" else elsewhere(cache.set, "k", 5, 60, pin=True)
        cache["k"] = 1
    assert kind_of_write(entry_of(cache, "k")) is Write.PLAIN
    assert cache.incr("k") == 2


def test_a_delete_beats_a_fill_although_its_clock_is_behind_that_of_the_miss(cache, clock, monkeypatch):
    changes = Internals(cache).loads.changes
    exact = changes.now_in_request

    def fast(*args, **kwargs):
        moment = exact(*args, **kwargs)
        return moment._replace(wall_ms=moment.wall_ms + 30)

    monkeypatch.setattr(changes, "now_in_request", fast)
    monkeypatch.setattr(type(changes), "slow_ms", 500)  # as in a node that runs
    with request():
        cache.get("k")
        elsewhere(cache.delete, "k")
        clock.tick(0.05)
        assert cache.set("k", "old") is None
        assert elsewhere(cache.get, "k") is None


@pytest.mark.replica_only("it stands in for a worker's shared memory")
@pytest.mark.parametrize("is_unchanged", [False, True])
def test_the_short_path_of_a_worker_stores_only_a_key_that_is_unchanged_since_the_miss(
    cache, monkeypatch, is_unchanged
):
    loads, state = Internals(cache).loads, cache._assembly.state
    missed = loads.changes.now_in_request(loads.began("k"))

    class OfAWorker(type(state.remote)):
        exists = True
        fill = staticmethod(state.backend.put_loaded)

        def is_fillable(self, key, since):
            return is_unchanged and (key, since) == ("k", missed.began)

    with monkeypatch.context() as patch:
        patch.setattr(state, "remote", OfAWorker())
        writes = state.writes
        loads.fill_order.store_if_calm(Fill(missed, "k", 1, 0))
    assert ("k" in cache) is is_unchanged
    assert state.writes == writes + is_unchanged


@pytest.mark.replica_only("it stands in for a worker's queue")
@pytest.mark.parametrize(("case", "told"), [("changed before", ["k"]), ("never changed", []), ("refused", [])])
def test_a_worker_tells_its_replica_when_it_has_missed_a_key_that_had_just_changed(cache, monkeypatch, case, told):
    state = cache._assembly.state
    noted = []
    monkeypatch.setattr(type(state.remote), "note_miss", lambda _, key, _missed: noted.append(key))
    if case != "never changed":
        cache.delete("k")
    if case == "refused":
        monkeypatch.setattr(type(state.backend), "put_loaded", lambda *_, **__: None)
    with request():
        fill(cache, "k", 1)
    assert noted == told


def test_a_delete_beats_a_fill_although_a_counter_has_followed_it(cache, clock):
    with request():
        cache.get("k")
        clock.tick(0.01)
        elsewhere(cache.delete, "k")
        elsewhere(cache.incr, "k", 5)
        cache["k"] = 1
    assert cache["k"] == 5


@pytest.mark.parametrize("ttl", [60, None])
@pytest.mark.parametrize("has_tag", [False, True])
def test_the_tag_of_a_fill_lasts_as_long_as_its_value(cache, ttl, has_tag):
    if has_tag:
        cache.set("other", 1, 1, tags=["team"])
    with request():
        cache.get("k")
        cache.set("k", 1, ttl, tags=["team"])
    value, tag = (entry_of(cache, key) for key in ("k", "__tag__:team"))
    assert kind_of_write(value) is Write.FILL
    assert tag[EXPIRES] > value[EXPIRES] if ttl else tag[EXPIRES] == 0


def test_a_regional_fill_ends_the_plain_value_and_is_not_dropped_by_an_earlier_delete(cache):
    cache.delete("user:ada")
    cache["user:bob"] = "plain"
    users = cache.namespace("user", regional=True)
    with request():
        fill(users, "ada", "row")
        fill(users, "bob", "row")
    for name in "ada", "bob":
        assert kind_of_write(Internals(cache).loads.reader.visible(users.key(name))) is Write.FILL
    assert (users.get_many(["ada", "bob"]), cache.get("user:bob")) == ({"ada": "row", "bob": "row"}, None)


@pytest.mark.replica_only("only a node without a driver keeps house in its calls")
def test_fills_alone_make_a_node_without_a_thread_forget_expired_entries(cache, clock, monkeypatch):
    monkeypatch.setattr("crdtcache.cache.fill_order._KEEP_HOUSE", 8)
    state = cache._assembly.state
    rounds = []
    monkeypatch.setattr(type(state), "keep_house", lambda _: rounds.append(state.writes))
    with request():
        cache.get_many(range(16))
        rounds.clear()
        for key in range(16):
            cache[key] = 1
    assert rounds == [8, 16]
