"""The keys that are looked up most, from a random sample."""

import time

import pytest

from crdtcache import Node
from crdtcache.cache.state.hot_keys import HotKeys
from crdtcache.process.fork_hooks import rng
from crdtcache.telemetry.usage.counts import Counts


@pytest.fixture
def cache():
    rng.seed(1)
    node = Node()
    node.update(popular="x", rare="y")
    tick(node)
    yield node
    rng.seed()


def tick(cache):
    """What the driver does several times a second."""
    cache._assembly.reader.hot_keys._period_s -= 1
    cache._assembly.reader.sample_lookups()


@pytest.mark.replica_only("the driver of a follower ticks by itself, so the sample is not repeatable")
@pytest.mark.parametrize("others", [20, 2_000])
def test_the_end_of_a_request_is_sampled_like_its_beginning(cache, others):
    """The timer finds a worker idle, and a sample that began then saw only the first lookups of the next request."""
    request = [f"setting:{number}" for number in range(others)] + ["popular"] * 3 * others
    for _ in range(300 if others < 100 else 100):
        for key in request:
            cache.get(key)
        tick(cache)
    [(key, share)] = cache.hot_keys(1)
    assert (key, share) == ("popular", pytest.approx(0.75, abs=0.1))


def test_a_sample_changes_no_answer(cache):
    assert (cache.get("popular"), cache["rare"], cache.get("missing")) == ("x", "y", None)
    assert dict(cache.hot_keys()) == dict.fromkeys(["popular", "rare", "missing"], pytest.approx(1 / 3))
    with pytest.raises(TypeError):
        cache.get([])


@pytest.mark.replica_only("only a private cache can be disabled")
def test_a_sample_finds_nothing_in_a_disabled_cache(cache):
    cache["popular"] = 1
    with cache.disabled():
        assert {cache.get("popular") for _ in range(100)} == {None}


def test_a_busy_process_takes_few_samples(cache):
    for _ in range(20_000):
        cache.get("popular")
    assert cache._assembly.reader.hot_keys._samples < 1_000


def test_a_long_key_does_not_stay_in_memory(cache):
    cache.get("search:" + "lorem " * 10_000)
    assert [len(key) < 300 for key, _ in cache.hot_keys()] == [True]


def test_old_counts_fade():
    hot, now = HotKeys(Counts()), time.monotonic()
    for key in "aaaab":
        hot.note(key, hit=True)
    hot.adapt(now + 31)
    assert hot.top(10) == [("a", 0.8)]
    hot.adapt(now + 62)
    hot.adapt(now + 93)
    assert hot.top(10) == []


@pytest.mark.parametrize("ticks", [1, 2, 8])
def test_the_gaps_shrink_after_a_burst_however_rarely_the_driver_ticks(ticks):
    hot, now = HotKeys(Counts()), time.monotonic()
    hot.mean_gap = 2**16
    for number in range(1, 2 * ticks + 1):
        hot.adapt(now + number / ticks)
    assert hot.mean_gap == 1
