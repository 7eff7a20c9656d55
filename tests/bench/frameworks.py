"""Django's cache API with a second worker on loopback, beside Django's own `RedisCache`."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from time import perf_counter
from typing import Any

from tests.bench.measure import OURS, Figure, Results, started, take_turns
from tests.bench.servers import redis_server
from tests.system.frameworks.stage import free_port
from tests.waiting import eventually

WORKER = "import sys, crdtcache\nwith crdtcache.Node.from_url(sys.argv[1]): sys.stdin.read()"
SESSION = {"_auth_user_id": "42", "_auth_user_hash": "f" * 64, "cart": [1, 2, 3]}


@contextmanager
def ours() -> Iterator[Any]:
    from crdtcache.contrib.django import CrdtCache

    address = f"127.0.0.1:{free_port()}"
    url = f"crdtcache://{address}/bench?listen={address}"
    cache = CrdtCache(url, {})
    with cache.node, subprocess.Popen([sys.executable, "-c", WORKER, url], stdin=subprocess.PIPE):
        eventually(lambda: any(peer.connected for peer in cache.node.peers))
        yield cache


@contextmanager
def theirs() -> Iterator[Any]:
    from django.core.cache.backends.redis import RedisCache

    with redis_server("--bind", "127.0.0.1") as client:
        yield RedisCache(f"redis://127.0.0.1:{client.get_connection_kwargs()['port']}", {})


def calls(cache: Any, count: int) -> Results:
    """Microseconds for each call."""
    cache.set_many({"text": "x" * 100, "dict": SESSION})
    keys = [f"key:{number}" for number in range(count)]
    work = {
        "Django get text": (cache.get, ["text"] * count),
        "Django get dict": (cache.get, ["dict"] * count),
        "Django add, confirmed": (partial(cache.add, value="x"), keys),
        "Django delete, confirmed": (cache.delete, keys),
    }
    found = {}
    for name, (call, arguments) in work.items():
        began = perf_counter()
        results = [call(each) for each in arguments]
        found[name] = (perf_counter() - began) / count * 1e6
        assert all(results), name
    return found


def measure(quick: bool) -> Iterator[Figure]:
    from django.conf import settings

    if not settings.configured:
        settings.configure(SECRET_KEY="benchmark only")
    with started({OURS: ours, "redis": theirs}) as (caches, errors):
        contenders = {name: partial(calls, cache, 50 if quick else 300) for name, cache in caches.items()}
        yield from take_turns(contenders, 1 if quick else 9, "us", errors)
