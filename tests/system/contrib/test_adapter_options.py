"""What `PARTITION_TTL` and `WAIT_FOR` mean for sessions, counters, locks and the middleware."""

import asyncio
import time

import pytest

from crdtcache.contrib.django import ReadYourWritesMiddleware
from crdtcache.testing import LocalCluster
from tests.system.contrib.test_entry_points import django_cache, flask_cache
from tests.waiting import LIMIT_S, eventually

SESSION = "django.contrib.sessions.cache"


@pytest.fixture
def regions():
    with LocalCluster(2, regions=["eu", "us"]) as cluster:
        yield cluster
        cluster.heal()  # or each node would wait for the other as it closes


@pytest.mark.parametrize("framework", ["django", "flask"])
def test_partition_ttl_skips_sessions_locks_and_counters(regions, framework):
    options = {"PARTITION_TTL": "50ms"}
    is_django = framework == "django"
    cache = django_cache(regions[0], options) if is_django else flask_cache(regions[0], options).cache
    session = SESSION if is_django else "session:"
    incr = cache.incr if is_django else cache.inc

    def store(when):
        cache.set(f"page:{when}", "text")
        cache.set(session + when, "ada")
        assert cache.add(f"lock:{when}", "held")
        assert cache.add(f"mark:{when}", 1)
        assert cache.add(f"count:{when}", 0)
        incr(f"count:{when}", 7)

    store("before")
    regions.cut("eu")
    eventually(lambda: cache.get("page:before") is None)
    store("during")
    time.sleep(0.06)
    for when in ("before", "during"):
        found = [cache.get(key + when) for key in ("page:", session, "lock:", "mark:", "count:")]
        assert found == [None, "ada", "held", 1, 7]


def test_the_middleware_waits_for_all_regions_in_the_place_of_a_delete(regions):
    eu, us = (django_cache(node, {"WAIT_FOR": "all"}) for node in regions)
    eu.set("role", "admin")
    assert regions.converged(LIMIT_S)
    regions.latency(0.1)
    ReadYourWritesMiddleware(eu.delete)("role")
    assert us.get("role") is None


@pytest.mark.parametrize("is_async", [False, True])
def test_the_first_save_of_a_session_waits_for_all_regions_too(regions, is_async):
    eu, us = (django_cache(node, {"WAIT_FOR": "all"}) for node in regions)
    regions.latency(0.1)
    key = f"{SESSION}123"
    assert asyncio.run(eu.aadd(key, "ada")) if is_async else eu.add(key, "ada")
    assert us.get(key) == "ada"


@pytest.mark.parametrize(("key", "found"), [(f"{SESSION}123", "ada"), (f"{SESSION}d_db123", None)])
def test_only_a_session_without_a_database_is_fetched_from_another_region(regions, key, found):
    eu, us = (django_cache(node, {}) for node in regions)
    eu.set(key, "ada")
    assert regions.converged(LIMIT_S)
    assert regions[1].evict(us.make_key(key))
    assert us.get(key) == found
