"""The site on Django: sessions in the cache, `get_or_set` and `delete`. The views are the same for Redis."""

import secrets
from functools import partial

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

from tests.bench.service.catalog import (
    ON_A_PAGE,
    PRODUCTS,
    REDIS_URL,
    SAVES_EVERY_REQUEST,
    SESSION_TTL_S,
    SHORT_TTL_S,
    TTL_S,
    count_round_trips,
    key_of,
    listed,
    load,
    popular,
    query,
    render,
    to_store,
)
from tests.bench.warming import warm

middleware = ["django.contrib.sessions.middleware.SessionMiddleware"]
if REDIS_URL:
    backend = {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": REDIS_URL}
    sessions = backend
else:
    count_round_trips()
    backend = {"BACKEND": "crdtcache.contrib.django.CrdtCache"}
    sessions = {**backend, "OPTIONS": {"NAMESPACE": "sessions", "SLIDING": True}}
    middleware.insert(0, "crdtcache.contrib.django.CrdtCacheMiddleware")

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    CACHES={"default": {**backend, "TIMEOUT": TTL_S}, "sessions": sessions},
    MIDDLEWARE=middleware,
    ROOT_URLCONF=__name__,
    SECRET_KEY="the key of a site that serves only a benchmark on loopback",
    SESSION_CACHE_ALIAS="sessions" if SAVES_EVERY_REQUEST else "default",
    SESSION_COOKIE_AGE=SESSION_TTL_S,
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    SESSION_SAVE_EVERY_REQUEST=SAVES_EVERY_REQUEST,
)


def rows_at_once(products, source=load, ttl=TTL_S):
    wanted = {key_of(product): product for product in products}
    rows = cache.get_many(wanted)
    missed = {key: source(product) for key, product in wanted.items() if key not in rows}
    cache.set_many(missed, ttl)
    rows.update(missed)
    return [rows[key_of(product)] for product in products]


def page(request):
    user = request.session["user"]
    if "batched" in request.GET:
        rows = rows_at_once(popular(ON_A_PAGE))
    else:
        rows = [cache.get_or_set(key_of(product), partial(load, product)) for product in popular(ON_A_PAGE)]
    for product in popular(float(request.GET["invalidations"])):
        cache.delete(key_of(product))
    return HttpResponse(render(user, rows))


def chosen(request):
    user = request.session["user"]
    products, ttl = listed(request.GET)
    if request.GET["way"] in ("batched", "get_many"):
        rows = rows_at_once(products, query, ttl)
    elif request.GET["way"] == "cached":
        rows = [cached_queries[ttl](products[0]), *map(cached_queries[TTL_S], products[1:])]
    else:
        rows = [cache.get_or_set(key_of(product), partial(query, product), ttl) for product in products]
    if "changed" in request.GET:
        product = int(request.GET["changed"])
        cached_queries[ttl].invalidate(product) if request.GET["way"] == "cached" else cache.delete(key_of(product))
    return HttpResponse(render(user, rows))


def log_in(request):
    request.session.create()
    request.session["user"] = secrets.token_hex(4)
    return HttpResponse(request.session.session_key)


def fill(_request):
    rows_at_once(PRODUCTS)
    return HttpResponse()


def store(request):
    store_rows = partial(warm, cache.node) if request.GET["way"] == "cached" else cache.set_many
    store_rows(to_store(request.GET), TTL_S)
    return HttpResponse()


def digest(_request):
    return HttpResponse(str(cache.node.digest()))


urlpatterns = [path(view.__name__.replace("_", "-"), view) for view in (page, chosen, log_in, fill, store, digest)]
app = get_wsgi_application()
if not REDIS_URL:
    cached_queries = {ttl: cache.node.cached(key="product:{product}", ttl=ttl)(query) for ttl in (SHORT_TTL_S, TTL_S)}
    cache.node.wait_ready(60)
