"""Handlers that use Flask-Caching and Flask-Session."""

import time
from contextlib import contextmanager

from flask import Request, Response
from flask_caching import Cache
from flask_session.cachelib import CacheLibSessionInterface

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


@contextmanager
def _session(service, session_id):
    """The session, which is opened and saved as by a request of Flask."""
    app = service.apps.flask
    interface = CacheLibSessionInterface(client=service.flask_cache().cache)
    session = interface.open_session(app, Request({"HTTP_COOKIE": f"session={session_id}"}))
    yield session
    interface.save_session(app, session, Response())


def log_in(service, user):
    with _session(service, "") as session:
        session["cart"] = 0
    service.world.cookies[user] = session.sid


def visit(service, user):
    with _session(service, service.world.cookies[user]) as session:
        return session.get("cart")


def save(service, user, cart, takes):
    with _session(service, service.world.cookies[user]) as session:
        if "cart" not in session:
            return False
        time.sleep(takes)
        session["cart"] = cart
    return True


def log_out(service, user, everywhere):
    service.flask_cache().delete(f"session:{service.world.cookies[user]}")


def redeem(service, key):
    return service.flask_cache().add(key, "used")


def incr(service, key, amount):
    service.flask_cache().cache.inc(key, amount)


count = get
