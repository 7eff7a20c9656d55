"""Handlers that use Django's cache and sessions."""

import time
from contextlib import suppress

from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache, caches
from django.test import override_settings

from crdtcache import LockError, LockNotOwnedError
from tests.swarm.entry_points import tables
from tests.swarm.entry_points.holding import Held
from tests.swarm.plan import PARTITION_TTL

WRITES = READS = ("one", "many")
LOADERS = ("function", "get_or_set")
COPIES = ("fill", "fill-pattern", "pattern", "nested-pattern")  # `delete_pattern` ends all but the first


def configured(set_up):
    """A context with the settings of the manual."""
    if not settings.configured:
        settings.configure(SECRET_KEY="swarm" * 10)

    def alias(**options):
        options["WAIT_FOR"] = set_up.wait_for
        return {"BACKEND": "crdtcache.contrib.django.CrdtCache", "TIMEOUT": 3600, "OPTIONS": options}

    aliases = {"default": alias(), "rights": alias(PARTITION_TTL=PARTITION_TTL)}
    if set_up.session_alias:
        aliases["sessions"] = alias(NAMESPACE="sessions", SLIDING=True)
    return override_settings(
        CACHES=aliases if set_up.django else {},
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        SESSION_CACHE_ALIAS="sessions" if set_up.session_alias else "default",
    )


def put(service, key, value, ttl, how):
    if how == "many":
        cache.set_many({"other": 0, key: value}, ttl)
    else:
        cache.set(key, value, ttl)


def get(service, key, how="one"):
    if how == "many":
        return cache.get_many(["other", key]).get(key)
    return cache.get(key)


def touch(service, key, ttl):
    return cache.touch(key, ttl)


def delete(service, key, how):
    if how == "many":
        cache.delete_many(["other", key])
    else:
        cache.delete(key)


def store_rows(service, table, *args):
    tables.store(cache, table, *args)


def drop_rows(service, table, rows, edition):
    cache.delete_many(tables.keys(table, rows))


def audit(service, table, rows):
    return tables.editions(cache.get, table, rows)


def log_in(service, user):
    session = SessionStore()
    session["cart"] = 0
    session.save()
    service.world.cookies[user] = session.session_key


def visit(service, user):
    return SessionStore(service.world.cookies[user]).get("cart")


def save(service, user, cart, takes):
    session = SessionStore(service.world.cookies[user])
    if "cart" not in session:
        return False
    time.sleep(takes)
    session["cart"] = cart
    try:
        session.save()
    except UpdateError:
        return False
    return True


def log_out(service, user, everywhere):
    SessionStore(service.world.cookies[user]).flush()


def load(service, key, loader, takes):
    if loader == "function":
        return service.price(key, takes)
    if loader == "nested-pattern":
        return service.menu(key, takes)
    name = f"{key}:row" if loader.endswith("pattern") else key
    if not loader.startswith("fill"):
        return cache.get_or_set(name, lambda: service.query(key, takes))
    if (row := cache.get(name)) is None:
        row = service.query(key, takes)
        cache.set(name, row)
    return row


def change(service, key, loader):
    revision = service.world.update(key)
    if loader == "function":
        service.price.invalidate(key, 0)
        service.node.wait_replicated(to=service.world.set_up.wait_for, timeout=1, skip_stalled=True)
    elif loader.endswith("pattern"):
        cache.delete_pattern(f"{key}:r*")
    else:
        cache.delete(key)
    return revision


def authorize(service, key, loader):
    rights = caches["rights"]
    found = rights.get(key) if loader == "function" else rights.get_many([key]).get(key)
    return found or rights.get_or_set(key, lambda: service.query(key, 0))


def revoke(service, key, loader):
    revision = service.world.update(key)
    caches["rights"].delete(key)
    return revision


def clear(service, key):
    revision = service.world.update(key)
    cache.clear()
    return revision


def hold(service, key, ttl, renew, wait_s, takes):
    lock = cache.lock(key, timeout=ttl, blocking_timeout=wait_s, renew=renew)
    held = None
    with suppress(LockError, LockNotOwnedError), lock:
        entered = service.world.now()
        time.sleep(takes)
        held = Held(entered, service.world.now(), lock.owned())
    return held


def redeem(service, key):
    return cache.add(key, "used")


def incr(service, key, amount):
    cache.incr(key, amount, ignore_key_check=True)


count = get
