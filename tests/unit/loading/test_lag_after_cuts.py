"""A cut also stalls the database's replica, so the results that `source_lag` covers end soon after the heal."""

from itertools import count

import pytest
import trio

from crdtcache.loading.lag_after_cuts import LagAfterCuts
from tests.memory import MemoryCluster


def function(cache, read):
    return cache.cached(ttl="1h", key="ticket", source_lag="2s")(lambda: read(cache))


def namespace(cache, read):
    tickets = cache.namespace("ticket", ttl="1h", source_lag="2s", loader=lambda _: read(cache))
    return lambda: tickets["7"]


def nested(cache, read):
    ticket = function(cache, read)
    return cache.cached(ttl="1h", key="page")(lambda: ticket())  # noqa: PLW0108


def async_namespace(cache, read):
    tickets = cache.namespace("ticket", ttl="1h", source_lag="2s")
    return lambda: trio.run(tickets.afetch, "7") or trio.run(tickets.aget_or_set, "7", lambda: read(cache))


def wait(cluster, seconds):
    for _ in range(seconds):
        cluster.advance(1)


@pytest.mark.parametrize("reader", [function, namespace, nested])
@pytest.mark.parametrize("catch_up_s", [0, 25])
def test_a_result_from_a_stalled_replica_ends_once_that_has_caught_up(reader, catch_up_s):
    rows, queries = {"eu": "open", "us": "open"}, []

    def read(cache):
        queries.append(cache.region)
        return rows[cache.region]

    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        in_eu, in_us = (reader(cache, read) for cache in cluster)
        assert cluster.converged()
        cluster.cut("eu", "us")
        rows["eu"] = "closed"
        wait(cluster, 15)
        assert in_us() == "open"
        wait(cluster, 15)
        assert (in_us(), queries) == ("open", ["us"]), "it is served while the cut lasts"
        cluster.heal()
        assert cluster.converged()
        for _ in range(catch_up_s):
            in_us()
            wait(cluster, 1)
        rows["us"] = "closed"
        wait(cluster, 55 - catch_up_s)
        assert (in_eu(), in_us()) == ("closed", "closed")
        queries.clear()
        wait(cluster, 60)
        assert (in_eu(), in_us(), queries) == ("closed", "closed", [])


@pytest.mark.parametrize("reader", [function, namespace, nested, async_namespace])
@pytest.mark.parametrize("arrives_at_check", range(5))
def test_a_new_result_that_arrives_amid_a_lookup_does_not_revive_the_ended_one(reader, arrives_at_check, monkeypatch):
    rows, checks, of_value_ms = ["open"], count(), LagAfterCuts.of_value_ms

    def after_an_arrival(*arguments):
        if next(checks) == arrives_at_check:
            cluster.advance("100ms")
        return of_value_ms(*arguments)

    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        in_eu, in_us = (reader(cache, lambda _: rows[-1]) for cache in cluster)
        cluster.cut("eu", "us")
        wait(cluster, 15)
        assert in_us() == "open"
        cluster.heal()
        assert cluster.converged()
        wait(cluster, 40)
        rows.append("closed")
        cluster.latency("80ms")
        assert in_eu() == "closed"
        monkeypatch.setattr(LagAfterCuts, "of_value_ms", after_an_arrival)
        assert in_us() == "closed"


def test_a_cut_ends_neither_earlier_results_nor_what_was_set():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        rows = ["first"]
        row = cluster[1].cached(ttl="1h", key="row:{user_id}", source_lag="2s")(lambda user_id: rows.pop())
        row(1)
        wait(cluster, 10)
        cluster.cut("eu", "us")
        wait(cluster, 15)
        row.put("saved", 2)
        cluster.heal()
        assert cluster.converged()
        wait(cluster, 40)
        assert (row(1), row(2)) == ("first", "saved")
