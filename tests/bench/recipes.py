"""The manual's recipes as whole requests, on crdtcache and on Redis. They run in the workers of `requests`."""

from __future__ import annotations

import pickle
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import django
import limits
import redis
from django.conf import settings
from django.contrib.sessions.backends.cache import KEY_PREFIX
from django.contrib.sessions.middleware import SessionMiddleware
from django.core.cache import caches
from django.http import HttpResponse
from django.template import engines
from django.template.response import TemplateResponse
from django.test import RequestFactory

from crdtcache.contrib.limits import CrdtStorage
from tests.bench.processes import TIMEOUT_S

Recipes = dict[str, Callable[[int], object]]
"""Each serves the request with some number, and returns something true if it got the right answer."""

HITS = "three hits"
ABSENT = "`fetch` of an absent key"
SESSION = "a sliding session"
DJANGO = "Django's session, saved at each request"
PAGE = "a cached `TemplateResponse` of 500 kB"
CACHED = "a cached function with a tag, 90 % hits"
CACHED_SLOW = "the same, if the function takes 15 ms"
LOCK = "a lock: confirmed `add`, and `delete`"
LIMIT = "a rate limit by `incr`"
FAR_BELOW = "`limits` with `slack=0.25`, clients far below their limit"
TENTH = "the same, clients that use 10 of 100"
OVER = "the same, a client over its limit"
SLACK_ROWS = FAR_BELOW, TENTH, OVER
ROWS = HITS, ABSENT, SESSION, DJANGO, PAGE, CACHED, CACHED_SLOW, LOCK, LIMIT, *SLACK_ROWS
IDLE = "requests without a cache call"
PREPARE = "store what the requests read"

VISITORS = 20
SESSION_S = 60  # each visitor sends 300 requests in this time, like one every 6 s in a session of 30 minutes
RECORD = {"id": 7, "title": "A product", "description": "d" * 800}


def _query(seconds: float) -> dict[str, Any]:
    if seconds:
        time.sleep(seconds)
    return RECORD


def _product(number: int) -> int:
    """Every tenth request asks for a new product, and the others for one of the nine before it."""
    return number // 10 - number % 10


def _django(backend: dict[str, Any]) -> Recipes:
    settings.configure(
        SECRET_KEY="only for this benchmark",
        CACHES={"default": backend},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        SESSION_SAVE_EVERY_REQUEST=True,
        TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
    )
    django.setup()
    cache, browser = caches["default"], RequestFactory()
    site = SessionMiddleware(lambda request: HttpResponse(request.session["name"]))

    def prepare(visitor: int) -> None:
        cache.set(f"{KEY_PREFIX}visitor{visitor}", {"name": "Ada"}, settings.SESSION_COOKIE_AGE)
        if not visitor:
            template = engines["django"].from_string("{{ text }}")
            cache.set("page", TemplateResponse(browser.get("/"), template, {"text": "p" * 500_000}).render(), None)

    return {
        PREPARE: prepare,
        IDLE: lambda _: True,
        DJANGO: lambda n: site(browser.get("/", HTTP_COOKIE=f"sessionid=visitor{n % VISITORS}")).content == b"Ada",
        PAGE: lambda _: len(cache.get("page").content) == 500_000,
    }


def _limits(storage: limits.storage.Storage) -> Recipes:
    hit = limits.strategies.FixedWindowRateLimiter(storage).hit
    wide, usual, narrow = map(limits.RateLimitItemPerYear, (100_000, 100, 25))
    return {
        FAR_BELOW: lambda n: hit(wide, str(n % VISITORS)),
        TENTH: lambda n: hit(usual, str(n // 10)),
        OVER: lambda n: not hit(narrow, "eager") or n < 6 * VISITORS,  # the warm-up of six workers uses the limit up
    }


def on_crdtcache(options: dict[str, Any]) -> Recipes:
    common = _django({"BACKEND": "crdtcache.contrib.django.CrdtCache", "OPTIONS": {**options, "SLIDING": True}})
    node = caches["default"].node.start(TIMEOUT_S)
    common |= _limits(CrdtStorage(node=node, slack=0.25))
    sessions = node.namespace("session", ttl=SESSION_S, sliding=True)

    def prepare(visitor: int) -> bool:
        common[PREPARE](visitor)
        sessions.set(str(visitor), {"name": "Ada"})
        node.set(f"record:{visitor}", RECORD)
        return bool(node.wait_replicated(timeout=TIMEOUT_S))

    def cached(name: str, seconds: float) -> Callable[[int], object]:
        load = node.cached(ttl="1h", key=name + ":{_id}", tags=["catalog"])(lambda _id: _query(seconds))
        return lambda n: load(_product(n))

    return common | {
        PREPARE: prepare,
        HITS: lambda n: all(node.get(f"record:{(n + i) % VISITORS}") for i in range(3)),
        ABSENT: lambda n: node.fetch(f"banned:{n % VISITORS}") is None,
        SESSION: lambda n: sessions.fetch(str(n % VISITORS)),
        CACHED: cached("product", 0),
        CACHED_SLOW: cached("report", 0.015),
        LOCK: lambda n: node.add(f"job:{n}", 1, ttl="1h", confirm="region") and node.delete(f"job:{n}"),
        LIMIT: lambda n: node.incr(f"rate:{n % VISITORS}", ttl="1h"),
    }


def on_redis(url: str) -> Recipes:
    common = _django({"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": url})
    common |= _limits(limits.storage.RedisStorage(url))
    server = redis.Redis.from_url(url)

    def prepare(visitor: int) -> bool:
        common[PREPARE](visitor)
        server.set(f"session:{visitor}", pickle.dumps({"name": "Ada"}), ex=SESSION_S)
        return server.set(f"record:{visitor}", pickle.dumps(RECORD))

    def cached(name: str, seconds: float, number: int) -> object:
        """One command reads the result and the version of its tag. Concurrent misses all run the function."""
        key = f"{name}:{_product(number)}"
        stored, tag = server.mget(key, "catalog")
        is_hit = stored is not None and pickle.loads(stored)["tag"] == tag
        return is_hit or server.set(key, pickle.dumps({"tag": tag, "result": _query(seconds)}), ex=3_600)

    return common | {
        PREPARE: prepare,
        HITS: lambda n: all(pickle.loads(server.get(f"record:{(n + i) % VISITORS}")) for i in range(3)),
        ABSENT: lambda n: server.get(f"banned:{n % VISITORS}") is None,
        SESSION: lambda n: pickle.loads(server.getex(f"session:{n % VISITORS}", ex=SESSION_S)),
        CACHED: partial(cached, "product", 0),
        CACHED_SLOW: partial(cached, "report", 0.015),
        LOCK: lambda n: server.set(f"job:{n}", 1, ex=3_600, nx=True) and server.delete(f"job:{n}"),
        LIMIT: lambda n: server.incr(key := f"rate:{n % VISITORS}") > 1 or server.expire(key, 3_600),
    }
