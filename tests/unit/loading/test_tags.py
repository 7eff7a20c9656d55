"""Tags: one write invalidates all values that have one, and a tag that is lost never brings an old value back."""

import threading
from concurrent.futures import ThreadPoolExecutor

import msgpack
import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from crdtcache import MISSING, ConfigError, KeyTypeError, Node, ValueTooLarge
from crdtcache.core.entry import Packed
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    return Node(clock=clock)


@pytest.mark.parametrize("value", [None, 1.5, "é" * 40_000, b"\x03", {"a": (1, 2)}], ids=lambda v: type(v).__name__)
def test_every_way_to_read_honours_a_tag(cache, value):
    cache.set("a", value, tags=["red", "green"])
    cache.set("b", value, tags=["green"])
    assert cache["a"] == cache.peek("a") == value
    cache.invalidate_tags("red")
    assert cache.get("a", MISSING) is cache.peek("a", MISSING) is cache.fetch("a", MISSING) is MISSING
    assert ("a" in cache, cache.touch("a", 60), "a" in dict(cache.items()), cache["b"]) == (False, False, False, value)
    assert cache.inspect("a").startswith("'a' is not here: its tag 'red' was invalidated")
    assert (cache.set("a", 1, if_present=True), cache.add("a", 2), cache.stats()["unreadable"]) == (None, True, 0)


def test_templates_and_functions_make_the_tags_of_a_call(cache):
    by_template = cache.cached(tags=["team:{team}:{part}"])(lambda team, part=None: 1)
    by_function = cache.cached(tags=lambda ids: (f"item:{each}" for each in ids))(lambda ids: 2)
    by_template("a:b"), by_template("c"), by_function([1, 2]), by_function([3])
    by_template.put(5, "d")
    by_template.refresh("e")
    cache.invalidate_tags("team:a:b:None", ["item:2", "team:d:None"])
    cache.invalidates(tags=["team:{team}:None"])(lambda team: None)("e")
    assert [by_template.peek(team) for team in ("a:b", "c", "d", "e")] == [MISSING, 1, MISSING, MISSING]
    assert (by_function.peek([1, 2]), by_function.peek([3])) == (MISSING, 2)


def test_the_async_versions_take_tags(cache):
    @cache.cached(key="c", tags=["t"])
    async def load():
        return 3

    async def main():
        await cache.aset("a", 1, tags=["t"])
        await cache.aget_or_set("b", 2, tags=["t"])
        await load()

    trio.run(main)
    assert cache.get_many("abc"[i] for i in range(3)) == {"a": 1, "b": 2, "c": 3}
    cache.invalidate_tags("t")
    assert cache.get_many(["a", "b", "c"]) == {}


def test_an_invalidation_during_a_load_wins_and_later_callers_do_not_join_it(cache):
    began, go_on, rows = threading.Event(), threading.Event(), ["old"]

    @cache.cached(key="row", tags=["rows"])
    def load():
        row = rows[-1]
        if row == "old":
            began.set()
            assert go_on.wait(30)
        return row

    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(load)
        assert began.wait(30)
        rows.append("new")
        cache.invalidate_tags("rows")
        assert load() == "new"
        go_on.set()
        assert (slow.result(), cache["row"]) == ("old", "new")


STEPS = st.tuples(st.sampled_from(["set", "invalidate", "evict", "delete", "expire", "tick"]), st.sampled_from("ab"))


@given(st.lists(STEPS, max_size=25))
def test_no_loss_of_a_tag_brings_a_value_back(steps):
    clock = FakeClock()
    cache, valid = Node(clock=clock), {}
    for number, (step, tag) in enumerate(steps):
        if step == "set":
            cache.set(number, number, tags=[tag])
            valid[number] = tag
            assert cache[number] == number
        elif step == "invalidate":
            cache.invalidate_tags(tag)
            valid = {key: own for key, own in valid.items() if own != tag}
        elif step == "tick":
            clock.tick("2d")
            cache.check_expiry()
        else:
            getattr(cache, step)(f"__tag__:{tag}", *[1] * (step == "expire"))
        assert cache.get_many(range(len(steps))).keys() <= valid.keys()


def test_a_tag_lives_as_long_as_its_values_and_then_ends(cache, clock):
    cache.set("session", 1, ttl="30m", tags=["user"])
    cache.get_or_set("report", 2, ttl="3d", tags=["reports"])
    for _ in range(100):
        clock.tick("20m")
        cache.check_expiry()
        assert cache.touch("session", "30m")
    assert cache.get_many(["session", "report"]) == {"session": 1, "report": 2}
    cache.invalidate_tags("never used")
    clock.tick("7d")
    assert list(cache) == []


def test_values_that_are_read_keep_their_tag_in_a_full_cache():
    cache = Node(maxsize=10)
    cache.set("hot", 1, tags=["t"])
    for number in range(100):
        cache[number] = number
        assert cache["hot"] == 1


def test_an_invalidation_is_one_write(cache):
    for number in range(500):
        cache.set(number, number, tags=["all"])
    with cache.watch() as watch:
        cache.invalidate_tags("all")
        cache["end"] = 1
        events = iter(watch)
        assert [next(events).key, next(events).key] == ["__tag__:all", "end"]


def test_events_codecs_and_pickles_see_the_value():
    class Text:
        tag, encode, decode = 200, staticmethod(lambda value: ",".join(value).encode()), staticmethod(bytes.split)

    for cache, value, found in ((Node(codec=Text()), ["a"], [b"a"]), (Node(pickle_key="k" * 32), range(3), range(3))):
        with cache.watch("set", prefix="k") as watch:
            cache.set("k", value, tags=["t"])
            assert cache["k"] == found
            cache.invalidate_tags("t")
            assert next(iter(watch)).value == found


def test_regions_that_create_a_tag_at_once_keep_their_values_until_it_is_invalidated():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        eu, us = cluster
        cluster.latency("50ms")
        eu.set("a", 1, tags=["t"])
        us.set("b", 2, tags=["t"])
        assert cluster.converged()
        assert eu.get_many(["a", "b"]) == us.get_many(["a", "b"]) == {"a": 1, "b": 2}
        cluster.cut("eu", "us")
        eu.invalidate_tags("t")
        us.set("c", 3, tags=["t"])
        cluster.heal()
        assert cluster.converged()
        assert eu.get_many(["a", "b", "c"]) == us.get_many(["a", "b", "c"]) == {}
        us.set("d", 4, tags=["t"])
        assert cluster.converged()
        eu.delete("__tag__:t")
        eu.set("e", 5, tags=["t"])
        assert cluster.converged()
        assert us.get_many(["a", "b", "c", "d", "e"]) == {"e": 5}


def test_bad_tags_change_nothing():
    cache = Node(max_value_bytes=1_000)
    for tags in ("team", [7], [""], [None]):
        with pytest.raises(KeyTypeError, match="tag"):
            cache.set("a", 1, tags=tags)
    for tags in ("team", [7], ["{unknown}"], ["{"], 7):
        with pytest.raises(ConfigError, match="tags="):
            cache.cached(tags=tags)(lambda team: 1)
    with pytest.raises(KeyTypeError):
        cache.invalidate_tags(7)
    with pytest.raises(ValueTooLarge):
        cache.set("a", "x" * 999, tags=["t"])
    with pytest.raises(ValueError, match="ttl"):
        cache.set("a", 1, ttl=-1, tags=["t"])
    assert list(cache) == []


def test_long_tags(cache):
    cache.set("a", 1, tags=["é" * 5_000, "half \ud83d"])
    assert cache["a"] == 1
    cache.invalidate_tags("é" * 5_000)
    assert "a" not in cache


@pytest.mark.parametrize("body", [[], 5, [1, True, []], [1, False, [[1, 2, 3]]], [1, False, 5], [b"\x03", True, []]])
def test_a_damaged_envelope_is_a_miss(cache, body):
    assert cache._assembly.reader.open(Packed(b"\x03" + msgpack.packb(body))) is MISSING
