"""The CPU time of ordinary calls: query results, single calls, workers and cached functions.

`python -m tests.bench everyday` prints the table of tests/bench/README.md. "Redis" is redis-py and the server.
"""

from __future__ import annotations

import gc
import itertools
import logging
import pickle
import random
import secrets
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from decimal import Decimal
from importlib.util import find_spec
from statistics import mean
from typing import Any

import pydantic

from crdtcache import Node, register
from tests.bench.measure import Figure
from tests.bench.processes import Member, in_a_loop, joined, new_cluster, server_clock, singly
from tests.bench.servers import redis_server
from tests.waiting import eventually

TEXT = "x" * 1_000
KEYS = 90_000


class Product(pydantic.BaseModel):
    id: int
    name: str
    email: str
    price: float
    tags: list[str]


def figure(measured: str, ours: float, peer: str, theirs: float) -> Figure:
    return Figure(measured, "µs", peer, ours, theirs, ours / theirs)


def query_results(redis: Any, count: int) -> Iterator[Figure]:
    """Values of about 20 KB. The node has a `pickle_key`, as Django's has."""
    register(Product)
    cache, server = Node(pickle_key=secrets.token_hex(20)), server_clock(redis)
    times = [datetime(2026, 1, 1, n % 24, n % 60, tzinfo=UTC) for n in range(200)]
    rows = [{"id": uuid.uuid4(), "name": f"item {n}", "at": times[n], "price": Decimal(n) / 4} for n in range(200)]
    models = [Product(id=n, name=f"item {n}", email=f"{n}@example.com", price=n, tags=["a", "b"]) for n in range(200)]

    def compare(name: str, value: object) -> Iterator[Figure]:
        ours = in_a_loop(lambda _: cache.set("key", value), count)
        theirs = in_a_loop(lambda _: redis.set("key", pickle.dumps(value)), count, server)
        assert cache["key"] == value
        reading = in_a_loop(lambda _: pickle.loads(redis.get("key")), count, server)
        yield figure(
            f"`get` of {name}, in a loop", in_a_loop(lambda _: cache.get("key"), count), "Redis and pickle", reading
        )
        yield figure(f"`set` of {name}, in a loop, no peer", ours, "Redis and pickle", theirs)

    gc.collect()
    gc.freeze()
    yield from compare("200 rows with UUID, datetime and Decimal", rows)
    yield from compare("200 pydantic models", models)


def _connected(node: Node) -> int:
    return sum(peer.connected for peer in node.peers)


def replicas(redis: Any, count: int) -> Iterator[Figure]:
    with ExitStack() as stack:
        settings, server = new_cluster(), server_clock(redis)
        cache = stack.enter_context(joined(settings, first=True))
        peers = [Member(stack, settings)]
        calls = [
            lambda n: cache.set(f"key:{n}", TEXT, ttl=3_600),
            lambda n: redis.set(f"key:{n}", TEXT, ex=3_600),
            lambda n: cache.get(f"key:{n}"),
            lambda n: redis.get(f"key:{n}"),
        ]
        time.sleep(2)  # new members call each other back
        write, their_write, read, their_read = singly(calls, count, server, peers[0].cpu)
        yield figure("single `get` of a text", read.caller, "Redis", sum(their_read.processes[:2]))
        yield figure("single `set` with 1 peer, in the caller", write.caller, "redis-py", their_write.caller)
        both = sum(write.processes[::2])
        yield figure("single `set`, in both of 2 replicas", both, "Redis", sum(their_write.processes[:2]))
        peers += [Member(stack, settings) for _ in range(3)]
        eventually(lambda: all(peer(_connected) == 4 for peer in peers))
        time.sleep(4)
        write, their_write = singly(calls[:2], count, server, *(peer.cpu for peer in peers))
        (writer, _, *receivers), theirs = write.processes, sum(their_write.processes[:2])
        yield figure("single `set` with 4 peers, in the caller", write.caller, "redis-py", their_write.caller)
        yield figure("single `set`, in one receiving process", mean(receivers), "Redis", theirs)
        yield figure("single `set`, in all 5 replicas", writer + sum(receivers), "Redis", theirs)


def _write_all(node: Node) -> None:
    for number in range(KEYS):
        node.set(f"key:{number}", f"{number:08}{TEXT[8:]}", ttl=3_600)


def workers(redis: Any, count: int) -> Iterator[Figure]:
    """This process follows the replica of its host. That has run for a while: each key was read once."""
    with ExitStack() as stack:
        settings, server = new_cluster(one_copy_per_host=True), server_clock(redis)
        replica = Member(stack, settings, first=True)
        replica(_write_all)
        cache = stack.enter_context(joined(settings))
        assert len(cache.get_many(f"key:{number}" for number in range(KEYS))) == KEYS
        weights = list(itertools.accumulate(rank**-0.99 for rank in range(1, KEYS + 1)))
        keys = [f"key:{number}" for number in random.Random(1).choices(range(KEYS), cum_weights=weights, k=100_000)]
        redis.set("key", TEXT)
        ours = in_a_loop(lambda n: cache.get(keys[n]), 20_000, replica.cpu, clock=time.process_time)
        theirs = in_a_loop(lambda _: redis.get("key"), 400, server)
        yield figure("`get` in a worker, Zipf over 90,000 keys, in a loop", ours, "Redis", theirs)
        calls = [
            lambda n: cache.get(keys[n]),
            lambda _: redis.get("key"),
            lambda n: cache.set(f"new:{n}", TEXT, ttl=3_600),
            lambda n: redis.set(f"new:{n}", TEXT, ex=3_600),
        ]
        read, their_read, write, their_write = singly(calls, count, server, replica.cpu)
        written, looked_up = "single `set` in a worker, with its replica", "single `get` in a worker"
        yield figure(looked_up, read.caller, "Redis", sum(their_read.processes[:2]))
        yield figure(written, sum(write.processes[::2]), "Redis", sum(their_write.processes[:2]))


def functions() -> Iterator[Figure]:
    """Tight loops on a node with one peer, in the caller."""
    import cachebox

    def load_user(user_id: int) -> dict[str, int]:
        return {"id": user_id}

    with ExitStack() as stack:
        settings = new_cluster()
        cache = stack.enter_context(joined(settings, first=True))
        Member(stack, settings)
        plain, recipe = cache.cached(ttl="1h")(load_user), cache.cached(ttl="1h", key="user:{user_id}")(load_user)
        boxed = cachebox.cached(cachebox.LRUCache(100_000))(load_user)
        ours, theirs = in_a_loop(plain, 500), in_a_loop(boxed, 500)
        in_a_loop(recipe, 500)
        assert cache.wait_replicated(timeout=60)
        hits = [in_a_loop(lambda n, call=call: call(n % 2_500), 20_000) for call in (recipe, plain)]
        yield figure('hit of `cached(key="user:{user_id}")`, in a loop', hits[0], "the same without `key=`", hits[1])
        yield figure("miss of a cached function, in a loop", ours, "cachebox", theirs)
        before = in_a_loop(lambda n: cache.set(f"before:{n}", TEXT, ttl=3_600), 2_000)
        cache.namespace("other").clear()
        after = in_a_loop(lambda n: cache.set(f"after:{n}", TEXT, ttl=3_600), 2_000)
        yield figure("`set` after a namespace was cleared, in a loop", after, "the same before", before)


def page() -> Iterator[Figure]:
    if find_spec("wagtail") is not None:  # of the extra `test-data`
        ours, theirs = map(float, subprocess.check_output([sys.executable, "-m", "tests.bench.wagtail_page"]).split())
        yield figure("a page of Wagtail with 20 renditions, in a worker", ours, "the same on Redis", theirs)


def measure(quick: bool) -> Iterator[Figure]:
    import redis

    logging.getLogger("crdtcache").setLevel(logging.ERROR)  # the peers end first
    count = 15 if quick else 60
    with redis_server("--bind", "127.0.0.1") as texts:
        client = redis.Redis("127.0.0.1", texts.get_connection_kwargs()["port"])
        yield from query_results(client, count)
        yield from replicas(client, count)
        yield from workers(client, count)
    yield from functions()
    yield from page()


def markdown(figures: list[Figure]) -> Iterator[str]:
    """All rows, as a table."""
    yield "\n| CPU time of | crdtcache | compared with | that takes | ratio |\n|---|---|---|---|---|"
    for each in figures:
        ours, theirs = (f"{time:,.0f} µs" if time >= 10 else f"{time:.2g} µs" for time in (each.ours, each.theirs))
        yield f"| {each.measured} | {ours} | {each.peer} | {theirs} | {float(f'{each.ratio:.2g}'):g} |"
