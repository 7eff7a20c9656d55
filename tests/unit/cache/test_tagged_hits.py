"""The memo of valid envelopes saves the parsing, shows no invalidated value, and stays within its bytes."""

import tracemalloc

import pytest

from crdtcache import Node
from crdtcache.cache import tags as tagging
from crdtcache.values.tag_envelope import unwrap


@pytest.fixture
def parsed(monkeypatch):
    envelopes = []
    monkeypatch.setattr(tagging, "unwrap", lambda envelope: envelopes.append(envelope) or unwrap(envelope))
    return envelopes


@pytest.mark.parametrize("tags", [["a"], ["a", "b", "c"]])
def test_an_envelope_is_parsed_again_only_when_a_tag_has_changed(parsed, tags):
    cache = Node()
    cache._fast_path = None  # the C code needs no memo
    cache.set("key", [1], tags=tags)
    cache["key"].append(2)
    assert (cache["key"], cache["key"], len(parsed)) == ([1], [1], 1)
    cache.evict(f"__tag__:{tags[-1]}")
    assert cache["key"] == [1]
    cache.invalidate_tags(tags[-1])
    assert cache.get("key") is None


def test_a_deleted_tag_hides_a_remembered_value():
    cache = Node()
    cache.set("key", 1, tags=["a", "b"])
    assert cache["key"] == 1
    del cache["__tag__:b"]
    assert "key" not in cache


@pytest.mark.replica_only("a follower tells its upstream of used keys each second, and then parses again")
def test_a_scan_over_more_keys_than_fit_still_hits_and_takes_bounded_memory(parsed):
    cache, keys = Node(max_bytes=4_000_000), range(800)
    cache._fast_path = None
    for key in keys:
        cache.set(key, "text", tags=["all", f"team:{key % 5}", f"user:{key}"])
    tracemalloc.start()
    try:
        assert all(cache[key] == "text" for key in keys)
        grown = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/tag*.py")])
    finally:
        tracemalloc.stop()
    assert sum(trace.size for trace in grown.traces) < 1.25 * 4_000_000 / 16
    parsed.clear()
    assert all(cache[key] == "text" for key in keys)
    assert 0 < len(parsed) < 500
