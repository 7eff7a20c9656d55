"""Counters as a service uses them: `incr`, `decr` and `counter` of a node."""

from concurrent.futures import ThreadPoolExecutor
from threading import Thread

import pytest

from crdtcache import KeyTypeError, Node
from crdtcache.testing import FakeClock
from tests.backends import storing
from tests.memory import MemoryCluster


def test_increments_in_all_regions_add_up_also_while_they_are_cut_off() -> None:
    with MemoryCluster(3, regions=["eu", "us", "asia"]) as cluster:
        for node in cluster:
            node.incr("hits")
        assert cluster.converged()
        assert [node["hits"] for node in cluster] == [3, 3, 3]
        cluster.cut("us")
        for node in cluster:
            node.incr("hits", 10)
        cluster.heal()
        assert cluster.converged()
        assert [node["hits"] for node in cluster] == [33, 33, 33]


def test_a_counter_is_a_key_like_any_other() -> None:
    cache = Node()
    page = cache.namespace("page", ttl="1h")
    assert (page.incr("home"), page.incr("home", 4), page.decr("home")) == (1, 5, 4)
    assert (cache["page:home"], "page:home" in cache, list(cache), len(cache)) == (4, True, ["page:home"], 1)
    assert 3_500 < (cache.ttl("page:home") or 0) <= 3_600
    assert cache.version("page:home") is not None
    assert "is here" in str(cache.inspect("page:home"))
    assert cache.pop("page:home") == 4
    assert "page:home" not in cache


def test_it_can_be_used_as_an_object() -> None:
    hits = Node().counter("hits", ttl=60)
    assert (hits.value, hits.incr(3), hits.decr(), hits.value, repr(hits)) == (0, 3, 2, 2, "<Counter 'hits' 2>")
    hits.reset()
    assert hits.incr() == 1


def test_threads_lose_no_increment() -> None:
    cache = Node()
    threads = [Thread(target=lambda: [cache.incr("hits") for _ in range(200)]) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert cache["hits"] == 800


def test_only_whole_numbers_are_added_and_only_to_whole_numbers() -> None:
    cache = Node()
    cache["name"] = "Ada"
    with pytest.raises(TypeError, match=r"incr\('hits', 0.5\): a whole number is needed"):
        cache.incr("hits", 0.5)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="'name' holds no whole number"):
        cache.incr("name")
    assert dict(cache) == {"name": "Ada"}


@pytest.mark.replica_only("a follower holds the sum of a counter, and none of its parts")
def test_the_parts_of_a_counter_are_hidden() -> None:
    cache = Node()
    cache.incr("hits")
    (register,) = cache._assembly.state.table.entries
    assert cache._assembly.reader.known_keys() == ["hits"]
    with pytest.raises(KeyTypeError, match=r"use incr\('hits'\)"):
        cache[register] = 5


@pytest.mark.replica_only("only a private cache can be disabled")
def test_a_disabled_cache_counts_nothing() -> None:
    cache = Node()
    with cache.disabled():
        assert (cache.incr("hits"), cache.incr("hits")) == (1, 1)
    assert "hits" not in cache


def test_a_loaded_number_replaces_what_was_counted_before_its_load() -> None:
    """What was counted in the second before the load was added to it for good."""
    cache = Node(clock=FakeClock())
    source = [5]

    @cache.cached(key="stock:{item}")
    def stock(item: int) -> int:
        return source[0]

    @cache.writes("stock:{item}")
    def restock(item: int) -> int:
        return 10

    assert (stock(1), cache.decr("stock:1")) == (5, 4)
    source[0] = 4
    assert stock.refresh(1) == cache["stock:1"] == 4
    assert cache.decr("stock:1") == 3
    assert restock(1) == cache["stock:1"] == 10


def test_a_refused_increment_repairs_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    """With 100,000 keys, each one held the lock for most of a second."""
    cache = Node()
    cache["name"], cache["full"] = "Ada", 2**63 - 1
    monkeypatch.setattr(
        "crdtcache.core.replica_state.recover", lambda *_: pytest.fail("the whole map is computed again")
    )
    with pytest.raises(TypeError, match="no whole number"):
        cache.incr("name")
    with pytest.raises(OverflowError):
        cache.incr("full")
    assert cache.incr("other") == 1


def test_a_counter_that_was_overwritten_does_not_come_back_when_the_new_value_is_evicted() -> None:
    cache = Node(maxsize=1, listen=None)
    cache.incr("calls", 100)
    cache["calls"] = 0
    cache["other"] = 1
    assert "calls" not in cache
    assert cache.incr("calls") == 1


@pytest.mark.replica_only("a follower holds the sum of a counter, and none of its parts")
def test_the_clear_of_a_counter_is_reported_once() -> None:
    cache = Node()
    deleted: list[object] = []
    cache.on("deleted", call=lambda event: deleted.append((event.key, event.old)))
    assert cache.get_or_set("hits", lambda: cache.incr("hits") * 5) == 5  # its register is older than its number
    assert cache["hits"] == 6
    cache.clear()
    assert cache.wait_handled()
    assert deleted == [("hits", 6)]


def test_the_expiry_of_a_number_that_was_set_and_counted_is_reported_once() -> None:
    clock = FakeClock()
    cache = Node(clock=clock)
    expired: list[object] = []
    cache.on("expired", call=lambda event: expired.append((event.key, event.old)))
    cache.set("hits", 5, ttl=1)
    assert cache.incr("hits") == 6
    clock.tick(2)
    cache.check_expiry()
    assert cache.wait_handled()
    assert (expired, storing(cache).stats()["expired"]) == ([("hits", 6)], 1)


def test_counts_that_are_taken_add_up_to_all_increments():
    with MemoryCluster(2) as cluster, ThreadPoolExecutor(4) as pool:
        cluster.latency("5ms")
        counters = [cache.counter("views") for cache in cluster]

        def work(number):
            counter = counters[number % 2]
            return sum(counter.take() for step in range(300) if counter.incr() is not None and step % 7 == 0)

        taken = sum(pool.map(work, range(4)))
        assert cluster.converged()
        assert taken + counters[0].take() == 1_200
        assert (counters[0].value, cluster[0].counter("unused").take(), "unused" in cluster[0]) == (0, 0, False)
