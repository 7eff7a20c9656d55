"""A5: a result from a database replica that may be behind is kept only until the replica has caught up."""

import pytest

from crdtcache import ConfigError, Node
from crdtcache.testing import FakeClock


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    return Node(listen=None, clock=clock)


CHANGES = {
    "delete": lambda cache: cache.delete("price:1"),
    "tag": lambda cache: cache.invalidate_tags("prices"),
    "namespace": lambda cache: cache.namespace("price").clear(),
    "clear": lambda cache: cache.clear(),
}


@pytest.mark.parametrize("regional", [False, True])
@pytest.mark.parametrize("change", CHANGES)
def test_a_result_within_the_lag_ends_with_it_and_the_next_one_stays(cache, clock, change, regional):
    price = cache.cached(key="price:{n}", ttl="1h", tags=["prices"], source_lag=5, regional=regional)(lambda n: 10)
    price(1)
    assert cache.ttl(price.key(1)) == 3_600
    clock.tick(100)
    CHANGES[change](cache)
    clock.tick(2)
    price(1)
    assert cache.ttl(price.key(1)) == 3
    clock.tick(3)
    price(1)
    assert cache.ttl(price.key(1)) == 3_600


def test_reloads_within_the_lag_neither_extend_nor_end_it(cache, clock):
    price = cache.cached(key="price", ttl=None, stale_ttl=60, source_lag=5)(lambda: 10)
    cache["price"] = 20
    for left_s in (4, 3, 2, 1):
        clock.tick(1)
        price.refresh()
        assert cache.ttl("price") == left_s
    clock.tick(1)
    for _ in range(3):  # a load is no change
        price.refresh()
        assert "price" in cache
        assert cache.ttl("price") is None
        clock.tick(1)


def test_a_load_that_began_within_the_lag_and_ends_after_it_is_not_stored(cache, clock):
    price = cache.cached(key="price", source_lag=2)(lambda: clock.tick(3) or 10)
    price.invalidate()
    assert price() == 10
    assert "price" not in cache


def test_a_shorter_ttl_and_a_set_are_left_alone(cache, clock):
    prices = cache.namespace("price", ttl=1, loader=len, source_lag=5)
    prices.delete("a")
    assert (prices["a"], prices.ttl("a")) == (1, 1)
    prices.set("a", 7, ttl=60)
    assert prices.ttl("a") == 60


def test_the_lag_of_the_node_is_the_default_of_all_that_load(clock):
    cache = Node(listen=None, clock=clock, ttl=60, source_lag="5s", loader=len)
    cache.delete_many(["a", "b", "space:c", "d", "many:1", "primary"])
    cache["a"], cache.get_or_set("b", 1), cache.namespace("space").get_or_set("c", 1)
    cache.cached(key="d")(lambda: 1)()
    cache.cached_many(key="many:{}")(lambda ids: dict.fromkeys(ids, 1))([1])
    cache.cached(key="primary", source_lag=0)(lambda: 1)()
    assert [cache.ttl(key) for key in ("a", "b", "space:c", "d", "many:1", "primary")] == [5, 5, 5, 5, 5, 60]


def test_a_change_that_arrives_after_the_load_still_wins(world):
    cluster = world()
    eu, ap = cluster[0], cluster[2]
    price = ap.cached(key="price", source_lag=10)(lambda: 10)
    cluster.cut("ap")
    eu.delete("price")
    cluster.advance("5s")
    price()
    cluster.heal()
    assert cluster.converged()
    assert not any("price" in node for node in cluster)


def test_a_bad_lag_names_its_cause(cache):
    with pytest.raises(ConfigError, match=r"the limit is 60 s.*min_dead_age_ms=600000"):
        cache.namespace("price", source_lag="5m")
    with pytest.raises(ConfigError, match="the limit is 60 s"):
        Node(source_lag=61)
    with pytest.raises(ValueError, match="source_lag=-1: must not be negative"):
        cache.cached(source_lag=-1)(len)


@pytest.mark.parametrize("lag", [0, "5s"])
def test_a_count_that_is_loaded_again_replaces_its_increments(lag):
    clock, rows = FakeClock(), [100]
    node = Node(clock=clock)
    likes = node.cached(key="likes", ttl="1h", source_lag=lag)(lambda: rows[0])
    likes()
    clock.tick(60)
    rows[0] = node.incr("likes", 20)
    clock.tick(2)
    assert (likes.refresh(), likes()) == (120, 120)
    clock.tick("10m")
    assert likes() == 120


@pytest.mark.parametrize("is_beside_a_value", [False, True])
def test_a_refusal_that_removes_a_result_begins_a_lag(cache, clock, is_beside_a_value):
    """A database replica that answers right after the refusal may not know of the revocation yet."""
    answers = iter([10, None, 20, 30])

    @cache.cached(key="price", ttl=60, stale_ttl=600, source_lag=5)
    def price():
        if (answer := next(answers)) is None:
            raise PermissionError
        return answer

    page = cache.cached(key="page", ttl="1h")(lambda: [price()])
    if is_beside_a_value:
        cache["price"] = "plain"
    clock.tick(100)
    assert price() == 10
    clock.tick(100)
    with pytest.raises(PermissionError):
        price()
    clock.tick(2)
    assert (price(), page(), cache.ttl("page")) == (20, [20], 3)
    clock.tick(3)
    assert (price(), page(), cache.ttl("page")) == (30, [30], 60)
