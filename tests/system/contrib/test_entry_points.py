"""Each cell of the manual's table of guarantees by entry point, through replicas and through their followers.

A "no" is checked too: it shows that the check can fail, and that the table does not promise too little.
"""

import asyncio
import http.client
import secrets
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from itertools import product
from typing import NamedTuple

import pytest
import redis
from dogpile.cache import make_region
from flask import Flask
from flask_caching import Cache

from crdtcache import Node
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.django import CrdtCache
from crdtcache.core.wire import replica_calls
from crdtcache.node import assembly_of
from crdtcache.testing import LocalCluster
from tests.pages import rows
from tests.unit.loading.test_fills import elsewhere, request
from tests.waiting import LIMIT_S, eventually

PARTITION_TTL_S = 0.05
VALUES = {"wait_for": "all", "partition_ttl": PARTITION_TTL_S}


class Client(NamedTuple):
    """One key behind an entry point. `fill` does what `load` does, but by `get` and `set`."""

    load: Callable[[Callable[[], str]], str]
    delete: Callable[[], object]
    fill: Callable[[Callable[[], str]], str] | None = None


def get_then_set(get, store, function):
    if not (value := get()):
        store(value := function())
    return value


def filling(cache, key):
    return partial(get_then_set, partial(cache.get, key), partial(cache.set, key))


def of_node(node, key, _options):
    return Client(partial(node.get_or_set, key), partial(node.delete, key), filling(node, key))


def of_namespace(node, key, options):
    return of_node(node.namespace("roles", **options), key, {})


def of_function(node, key, options):
    cached = node.cached(key=key, ignore=["function"], **options)(lambda function: function())
    return Client(cached, partial(cached.invalidate, None))


def django_cache(node, options):
    cache = CrdtCache("", {"OPTIONS": {"WAIT": LIMIT_S, **options}})
    cache._first_use = FirstUse(node, 0)
    return cache


def of_django(node, key, options):
    cache = django_cache(node, options)
    return Client(partial(cache.get_or_set, key), partial(cache.delete, key), filling(cache, key))


def of_async_django(node, key, options):
    cache = django_cache(node, options)

    def load(function):
        return asyncio.run(cache.aget_or_set(key, partial(in_thread, function)))

    return Client(load, lambda: asyncio.run(cache.adelete(key)))


def in_thread(function):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).result()


def flask_cache(node, options):
    options = {"node": node, "WAIT": LIMIT_S, **options}
    return Cache(Flask("app"), config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": options})


def of_flask(node, key, options):
    cache = flask_cache(node, options)
    return Client(filling(cache, key), partial(cache.delete, key))


def of_dogpile(node, key, options):
    region = make_region().configure("crdtcache", 600, {"node": node, "wait": LIMIT_S, **options})
    return Client(partial(region.get_or_create, key), partial(region.delete, key), filling(region, key))


def of_oslo(node, key, options):
    for_memcached = {"url": ["localhost:11211"], "dead_retry": 300}
    arguments = {**for_memcached, "node": node, "wait": LIMIT_S, **options}
    config = {f"arguments.{name}": value for name, value in arguments.items()}
    region = make_region().configure_from_config({"backend": "crdtcache", "expiration_time": 600, **config}, "")
    return Client(partial(region.get_or_create, key), partial(region.delete, key), filling(region, key))


def of_redis(node, key, _options):
    def ask(command, *arguments):
        with redis.Redis.from_url(f"redis://{node.status()['resp']}", decode_responses=True) as client:
            return client.execute_command(command, key, *arguments)

    return Client(partial(get_then_set, partial(ask, "GET"), partial(ask, "SET")), partial(ask, "DEL"))


def of_http(node, key, _options):
    def ask(method, body=None):
        with closing(http.client.HTTPConnection(node.status()["http"], timeout=LIMIT_S)) as connection:
            connection.request(method, f"/keys/{key}", body)
            response = connection.getresponse()
            assert response.status < 300 or response.status == 404
            return response.read().decode() if response.status == 200 else None

    return Client(partial(get_then_set, partial(ask, "GET"), partial(ask, "PUT")), partial(ask, "DELETE"))


ENTRY_POINTS = {
    "`Node`": [of_node],
    "a namespace": [of_namespace],
    "a cached function": [of_function],
    "Django": [of_django, of_async_django],
    "Flask-Caching": [of_flask],
    "dogpile.cache": [of_dogpile],
    "oslo.cache": [of_oslo],
    "the Redis port": [of_redis],
    "the HTTP port": [of_http],
}


class Site:
    """A client in each of three places, configured as a `cell` of the table says."""

    def __init__(self, cluster, nodes, make, cell):
        self.cluster = cluster
        self.nodes = nodes
        self.cell = cell
        options = {cell: VALUES[cell.lower()]} if cell.lower() in VALUES else {}
        key = secrets.token_hex(4)
        self.here, self.far, self.near = (make(node, key, options) for node in nodes)

    def is_cut(self, node):
        return bool(assembly_of(node).state.cluster.cuts().unreachable)

    def settle(self):
        self.cluster.heal()
        self.cluster.latency(0)
        eventually(lambda: not any(map(self.is_cut, self.nodes)))
        self.sync_followers()
        assert self.cluster.converged(LIMIT_S)
        self.sync_followers()

    def sync_followers(self):
        for node, replica in zip(self.nodes, self.cluster, strict=True):
            if node is not replica:
                eventually(partial(assembly_of(node).state.rpc, replica_calls.sync()))

    def cut(self):
        self.cluster.cut("us")
        eventually(lambda: all(map(self.is_cut, self.nodes)))

    def grant(self):
        self.here.delete()
        self.settle()
        assert self.here.load(lambda: "granted") == "granted"
        self.settle()

    def is_revoked(self, *clients):
        return all(client.load(lambda: "revoked") == "revoked" for client in clients or (self.far, self.here))


def beats_a_write_beyond_a_partition(site):
    site.cut()
    assert site.far.load(lambda: "granted") == "granted"
    time.sleep(0.01)  # the delete is later by the clock, too
    site.here.delete()
    site.settle()
    return site.is_revoked()


def beats_a_running_load(site):
    """The invalidation reaches the loading node before the load ends, or after it."""

    def load(*, arrives):
        site.cluster.latency(0.05, "eu", "us")
        elsewhere(site.far.delete)
        if arrives:
            site.settle()
        return "granted"

    for way, arrives in product(filter(None, (site.here.load, site.here.fill)), (True, False)):
        with request():
            assert way(partial(load, arrives=arrives)) == "granted"
        site.settle()
        if not site.is_revoked():
            return False
        site.here.delete()
        site.settle()
    return True


def waits(site, to):
    # On a busy machine, a delete may arrive in time without any wait. So a "no" is tried on ever slower links.
    for attempt in range(20 if site.cell == "no" else 1):
        site.grant()
        site.cluster.latency(0.1 + 0.05 * attempt, *(("eu", "us") if to == "all" else ()))
        site.here.delete()
        if site.cell == "wait_replicated":
            assert site.nodes[0].wait_replicated(to=to, timeout=LIMIT_S)
        if not site.is_revoked(site.far if to == "all" else site.near):
            return False
    return True


def waits_for_the_region(site):
    return waits(site, "region")


def waits_for_all_regions(site):
    return waits(site, "all")


def bounds_staleness(site):
    site.grant()
    site.cut()
    site.here.delete()
    time.sleep(0.1 + PARTITION_TTL_S)  # lookups ask for the partitions ten times a second
    return site.is_revoked(site.far)


COLUMNS = (
    beats_a_write_beyond_a_partition,
    beats_a_running_load,
    waits_for_the_region,
    waits_for_all_regions,
    bounds_staleness,
)
# The first guarantee holds everywhere, so the page states it above its table.
TABLE = {name: ["yes", *cells] for name, *cells in rows("docs/guarantees.md", "entry point")}
CELLS = [
    pytest.param(role, make, check, cell.strip("`"), id=f"{name}-{number}-{role}-{check.__name__}")
    for name, cells in TABLE.items()
    for number, make in enumerate(ENTRY_POINTS[name])
    for check, cell in zip(COLUMNS, cells, strict=True)
    for role in (["replica"] if name.endswith("port") else ["replica", "follower"])
]


@pytest.fixture(scope="module")
def places():
    with ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster(3, regions=["eu", "us"], resp="127.0.0.1:0", http="127.0.0.1:0"))
        followers = []
        for replica in cluster:
            follower = Node(
                replica.status()["address"],
                cluster=replica.cluster,
                region=replica.region,
                follow=True,
                clock=cluster.clock,
            )
            followers.append(stack.enter_context(follower))
            assert follower.wait_ready(LIMIT_S)
        yield {"replica": cluster, "follower": followers}


def test_the_table_has_every_entry_point():
    assert TABLE.keys() == ENTRY_POINTS.keys()


@pytest.mark.parametrize(("role", "make", "check", "cell"), CELLS)
def test_a_cell_of_the_table_is_true(places, role, make, check, cell):
    site = Site(places["replica"], list(places[role]), make, cell)
    try:
        assert check(site) == (cell != "no")
    finally:
        site.settle()
