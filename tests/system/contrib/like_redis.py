"""Random programs of one caller, on an adapter and on its Redis backend. They must get the same answers.

    python -m tests.system.contrib.like_redis ADAPTER CRDTCACHE_URL REDIS_URL SEEDS

It prints each program that differs, without the calls that the difference does not need. It is a program of its own,
because Django is configured once in a process. Django supplies the requests and transactions for all adapters.
"""

import itertools
import random
import sys
import unittest
from contextlib import suppress

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.cache import caches
from django.db import DatabaseError, connection, transaction
from django.http import HttpResponse
from django.test import Client, TestCase
from django.urls import path
from dogpile.cache import make_region
from flask import Flask
from flask_caching import Cache

from crdtcache.contrib.dogpile import CrdtBackend

HOUR_S = 3_600

# ---- the calls: each gets a cache, a key, another key and a number ---------------------------------------------------


def unjudged(_answer):
    """For a result on which Django's own backends disagree."""


def hours(seconds):
    return seconds and round(seconds / HOUR_S)


DJANGO = {
    "get": lambda cache, key, *_: cache.get(key),
    "aget": lambda cache, key, *_: async_to_sync(cache.aget)(key),
    "get_many": lambda cache, key, other, _: cache.get_many([key, other]),
    "has_key": lambda cache, key, *_: cache.has_key(key),
    "ttl": lambda cache, key, *_: hours(cache.ttl(key)),
    "keys": lambda cache, key, *_: cache.keys(key),
    "set": lambda cache, key, _, number: unjudged(cache.set(key, number, HOUR_S)),
    "aset": lambda cache, key, _, number: unjudged(async_to_sync(cache.aset)(key, number, HOUR_S)),
    "set for ever": lambda cache, key, _, number: unjudged(cache.set(key, number, None)),
    "set for no time": lambda cache, key, _, number: unjudged(cache.set(key, number, 0)),
    "set if present": lambda cache, key, _, number: bool(cache.set(key, number, HOUR_S, xx=True)),
    "set_many": lambda cache, key, other, number: unjudged(cache.set_many({key: number, other: 7}, HOUR_S)),
    "add": lambda cache, key, _, number: bool(cache.add(key, number, HOUR_S)),
    "aadd": lambda cache, key, _, number: bool(async_to_sync(cache.aadd)(key, number, HOUR_S)),
    "incr": lambda cache, key, _, number: cache.incr(key, number),
    "touch": lambda cache, key, *_: cache.touch(key, 2 * HOUR_S),
    "delete": lambda cache, key, *_: bool(cache.delete(key)),
    "adelete": lambda cache, key, *_: bool(async_to_sync(cache.adelete)(key)),
    "delete_many": lambda cache, key, other, _: cache.delete_many([key, other]),
    "delete_pattern": lambda cache, key, *_: cache.delete_pattern(f"{key}*"),
    "clear": lambda cache, *_: unjudged(cache.clear()),
    "get_or_set": lambda cache, key, _, number: cache.get_or_set(key, number, HOUR_S),
    "aget_or_set": lambda cache, key, _, number: async_to_sync(cache.aget_or_set)(key, number, HOUR_S),
}
FLASK = {
    "get": lambda cache, key, *_: cache.get(key),
    "get_many": lambda cache, key, other, _: cache.get_many(key, other),
    "has": lambda cache, key, *_: bool(cache.has(key)),
    "set": lambda cache, key, _, number: bool(cache.set(key, number, HOUR_S)),
    "set_many": lambda cache, key, other, number: cache.set_many({key: number, other: 7}, HOUR_S),
    "add": lambda cache, key, _, number: bool(cache.add(key, number, HOUR_S)),
    # Its Redis backend may pickle the numbers of `set`, so counters have keys of their own.
    "inc": lambda cache, key, _, number: cache.inc(f"{key}:count", number),
    "delete a counter": lambda cache, key, *_: cache.delete(f"{key}:count"),
    "delete": lambda cache, key, *_: cache.delete(key),
    "delete_many": lambda cache, key, other, _: unjudged(cache.delete_many(key, other)),
    "clear": lambda cache, *_: unjudged(cache.clear()),
}
DOGPILE = {
    "get": lambda region, key, *_: region.get(key),
    "get_multi": lambda region, key, other, _: region.get_multi([key, other]),
    "set": lambda region, key, _, number: region.set(key, number),
    "set_multi": lambda region, key, other, number: region.set_multi({key: number, other: 7}),
    "get_or_create": lambda region, key, _, number: region.get_or_create(key, lambda: number),
    "get_or_create_multi": lambda region, key, other, number: region.get_or_create_multi(
        [key, other], lambda *keys: [number] * len(keys)
    ),
    "delete": lambda region, key, *_: region.delete(key),
    "delete_multi": lambda region, key, other, _: region.delete_multi([key, other]),
}
#: A rollback deletes the values of these calls, on purpose.
COPIES = ("get_or_set", "aget_or_set")


def sql(statement):
    with connection.cursor() as cursor:
        cursor.execute(statement)


def fail_in_a_savepoint(*_):
    with suppress(DatabaseError), transaction.atomic():
        sql("insert into stock values (1, 0)")


DATABASE = {
    "query": lambda *_: sql("select count(*) from stock"),
    "update": lambda *_: sql("update stock set items = items + 1"),
    "failed insert": fail_in_a_savepoint,
}

# ---- the places in which a program runs ------------------------------------------------------------------------------

_views = []
urlpatterns = [path("", lambda _: _views.pop()() or HttpResponse())]


def in_request(body):
    _views.append(body)
    Client().post("/")


def committed(body):
    transaction.atomic(body)()


def rolled_back(body):
    with transaction.atomic():
        body()
        transaction.set_rollback(True)


def in_test(body):
    case = type("Case", (TestCase,), {"test": lambda _: body()})("test")
    unittest.TestSuite([case]).debug()


PLACES = {
    "a job": (),
    "a job's transaction": (committed,),
    "a request": (in_request,),
    "a request that commits": (in_request, committed),
    "a request that rolls back": (in_request, rolled_back),
    "a TestCase": (in_test,),
    "a request in a TestCase": (in_test, in_request, committed),
}

# ---- the comparison --------------------------------------------------------------------------------------------------


def drawn(seed, calls, place):
    """A program. Each step has a call, its first key, its number, and whether it runs in a block of its own."""
    chance = random.Random(f"{seed} in {place}")
    names = [name for name in calls if not (name in COPIES and rolled_back in PLACES[place])]
    names += [*DATABASE, *["get", "set", "delete", "update"] * 2]
    return [
        (chance.choice(names), chance.choice("aab"), chance.randrange(4), chance.random() < 0.15)
        for _ in range(chance.randrange(3, 12))
    ]


def answers_of(cache, calls, program, place, keys):
    """The answers to `program`, and then the values that it has left."""
    answers = []

    def call(name, first, number):
        other = "b" if first == "a" else "a"
        try:
            answers.append((calls | DATABASE)[name](cache, keys[first], keys[other], number))
        except ValueError:  # of `incr`
            answers.append("missing")

    def body(blocks=PLACES[place]):
        if blocks:
            blocks[0](lambda: body(blocks[1:]))
            return
        for name, first, number, has_block in program:
            # `Model.delete` sends its signals in such a block.
            (transaction.atomic(savepoint=False)(call) if has_block else call)(name, first, number)

    body()
    for key in keys:
        for name in calls.keys() & {"get", "ttl"}:
            call(name, key, 0)
    for key in keys if "inc" in calls else ():
        call("inc", key, 0)
    return answers


def differences(ours, theirs, calls, seeds):
    """Yield a line for each program that differs."""
    serial = itertools.count()

    def both(program, place):
        number = next(serial)
        keys = {name: f"{name}:{number}:" for name in "ab"}
        return [answers_of(cache, calls, program, place, keys) for cache in (ours, theirs)]

    def differs(program, place):
        found, expected = both(program, place)
        return found != expected

    for seed, place in itertools.product(range(seeds), PLACES):
        program = drawn(seed, calls, place)
        if differs(program, place):
            for index in reversed(range(len(program))):
                shorter = [*program[:index], *program[index + 1 :]]
                program = shorter if differs(shorter, place) else program
            yield f"seed {seed} in {place}: {program}; here and on Redis: {both(program, place)}"


def of_flask(url, redis_url):
    configs = (
        {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_CRDTCACHE_URL": url},
        {"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": redis_url},
    )
    return *(Cache(Flask("app"), config=config).cache for config in configs), FLASK


def of_dogpile(url, redis_url):
    ours = make_region().configure("crdtcache", HOUR_S, {"url": url})
    assert isinstance(ours.backend, CrdtBackend)
    return ours, make_region().configure("dogpile.cache.redis", HOUR_S, {"url": redis_url}), DOGPILE


ADAPTERS = {"django": lambda *_: (caches["default"], caches["redis"], DJANGO), "flask": of_flask, "dogpile": of_dogpile}


def main(adapter, url, redis_url, seeds):
    aliases = {
        "default": {"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": url},
        "redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": redis_url},
    }
    settings.configure(
        SECRET_KEY="for a test",
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF=__name__,
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        **({"CACHES": aliases} if adapter == "django" else {}),
    )
    django.setup()
    sql("create table stock (id int primary key, items int)")
    sql("insert into stock values (1, 0)")
    for line in differences(*ADAPTERS[adapter](url, redis_url), int(seeds)):
        print(line)


if __name__ == "__main__":
    main(*sys.argv[1:])
