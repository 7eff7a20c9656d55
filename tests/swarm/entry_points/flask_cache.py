"""Handlers that use Flask-Caching."""

from __future__ import annotations

from flask_caching import Cache

WRITES = READS = ("one", "many")


def cache_of(app, node, wait_for):
    config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": {"node": node, "WAIT_FOR": wait_for}}
    return Cache(app, with_jinja2_ext=False, config=config)


def put(service, key, value, ttl, how):
    if how == "many":
        service.flask_cache().set_many({"other": 0, key: value}, ttl)
    else:
        service.flask_cache().set(key, value, ttl)


def get(service, key, how="one"):
    if how == "many":
        return service.flask_cache().get_many("other", key)[1]
    return service.flask_cache().get(key)


def delete(service, key, how):
    if how == "many":
        service.flask_cache().delete_many("other", key)
    else:
        service.flask_cache().delete(key)


def redeem(service, key):
    return service.flask_cache().add(key, "used")


def incr(service, key, amount):
    service.flask_cache().cache.inc(key, amount)


count = get
