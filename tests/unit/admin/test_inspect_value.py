"""`inspect` says what the next call will do with a value, and why."""

import pytest

from crdtcache import Node
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    return Node(clock=clock)


def failing_plan(cache, key="plan:{tenant}"):
    is_down = []

    @cache.cached(ttl=10, stale_ttl="1h", key=key)
    def plan(tenant):
        if is_down:
            raise ConnectionError("the password is hunter2")
        return "free"

    plan(1)
    is_down.append(True)
    return plan, is_down


def kinds_of_conditions(cache):
    return [each["kind"] for each in cache.status()["condition_records"]]


@pytest.mark.parametrize("key", ["plan:{tenant}", lambda tenant: f"plan:{tenant}"], ids=["template", "function"])
def test_a_stale_result_is_called_stale_with_the_error_of_its_refresh(cache, clock, key):
    plan, is_down = failing_plan(cache, key)
    assert "stale" not in cache.inspect("plan:1")
    clock.tick(14)
    assert "; it has been stale for 4 s, so a call of " in cache.inspect("plan:1")
    assert plan(1) == "free"
    clock.tick(3)
    assert cache.inspect("plan:1").endswith("; its last refresh raised ConnectionError 3 s ago")
    is_down.clear()
    clock.tick(60)
    plan(1)
    assert ";" not in cache.inspect("plan:1")


def test_a_refresh_that_keeps_failing_is_a_condition_until_one_succeeds(cache, clock):
    plan, is_down = failing_plan(cache)
    for _ in range(3):
        assert "refresh" not in kinds_of_conditions(cache)
        clock.tick(60)
        plan(1)
    [condition] = cache.status()["conditions"]
    assert condition.endswith("plan keep raising ConnectionError, so callers get stale results")
    is_down.clear()
    clock.tick(60)
    plan(1)
    assert "refresh" not in kinds_of_conditions(cache)


def test_the_tags_of_a_valid_value_are_listed(cache):
    cache.cached(key="title:{number}", tags=["tenant:1", "ticket:{number}"])(lambda number: "printer")(7)
    assert cache.inspect("title:7").endswith("; its tags are 'tenant:1', 'ticket:7'")
    assert "; but 'tenant:1' is a tag: '__tag__:tenant:1' is here" in cache.inspect("tenant:1")


def test_an_invalid_tag_is_named_with_the_time_and_the_node():
    with MemoryCluster(2) as cluster:
        here, there = cluster
        here.set("title", "old", tags=["queue:4", "tenant:1"])
        assert cluster.converged()
        there.invalidate_tags("tenant:1")
        cluster.advance(5)
        said = here.inspect("title")
        assert said.startswith(f"'title' is not here: its tag 'tenant:1' was invalidated 5 s ago by {there.name} in ")


def test_a_cleared_function_is_named_without_its_own_tag(cache, clock):
    title = cache.cached(key="title:{number}")(lambda number: "printer")
    title(7)
    title.cache_clear()
    clock.tick(2)
    said = cache.inspect("title:7")
    assert said.endswith("its cached function, or a result that it was made from, was invalidated 2 s ago by this node")


def test_partition_ttl_is_named_when_it_hides_a_value():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        eu, us = cluster
        role = eu.cached(key="role:{user}", ttl="1h", partition_ttl="5s")(lambda user: "admin")
        role(1)
        cluster.advance(10)
        assert "partition_ttl" not in eu.inspect("role:1")
        cluster.cut("eu", "us")
        cluster.advance(30)
        assert f"misses: its partition_ttl hides the value, because {us.name} cannot be" in eu.inspect("role:1")
