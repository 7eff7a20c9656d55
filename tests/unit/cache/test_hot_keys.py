"""The keys that are looked up most, from a sample that costs the other lookups nothing."""

from __future__ import annotations

import time

import pytest

from crdtcache import Node
from crdtcache.cache.hot_keys import HotKeys


@pytest.fixture
def cache():
    with Node(listen=None, control=False) as node:
        node.update(popular="x", rare="y")
        yield node


def look_up(cache, *keys, until):
    end = time.monotonic() + 10
    while not until():
        assert time.monotonic() < end
        for key in keys:
            cache.get(key)


def test_the_most_popular_key_comes_first(cache):
    mix = ("popular", "popular", "rare", "popular", "missing")
    look_up(
        cache, *mix, until=lambda: len(cache.hot_keys()) == 3 and cache._parts.reader.hot_keys.top(1)[0][0] == "popular"
    )
    assert sum(share for _, share in cache.hot_keys()) == pytest.approx(1)
    assert [key for key, _ in cache.hot_keys(1)] == ["popular"]


def test_a_sample_changes_no_answer_and_ends(cache):
    cache._parts.reader.hot_keys._begun_ns = 0
    cache._parts.reader.sample_lookups()
    assert cache.get("popular") == "x"
    assert cache.peek("rare") == "y"
    assert "rare" in cache
    assert cache.get("missing") is None
    with pytest.raises(TypeError):
        cache.get([])
    look_up(cache, "rare", until=lambda: cache._parts.state.young is cache._parts.state.recent)


def test_a_long_key_does_not_stay_in_memory(cache):
    look_up(cache, "search:" + "lorem " * 10_000, until=cache.hot_keys)
    assert [len(key) < 300 for key, _ in cache.hot_keys()] == [True]


def test_a_disabled_cache_stays_disabled_while_lookups_are_sampled(cache):
    with cache.disabled():
        cache._parts.reader.hot_keys._begun_ns = 0
        cache._parts.reader.sample_lookups()
        assert {cache.get("popular") for _ in range(100)} == {None}
    assert cache.get("popular") == "x"


def test_old_counts_fade():
    hot, second = HotKeys(), 10**9
    for key in "aaaab":
        hot.note(key)
    assert hot.is_due(100 * second)
    assert not hot.is_due(100 * second + 1)
    assert hot.top(10) == [("a", 1.0)]
    assert hot.is_due(131 * second)
    assert hot.is_due(162 * second)
    assert hot.top(10) == []
