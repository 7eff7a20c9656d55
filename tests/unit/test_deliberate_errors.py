"""A caller's mistake raises a `CrdtCacheError` that is also the built-in error for that kind of mistake."""

import pickle
from datetime import date

import pytest

from crdtcache import ArgumentTypeError, ConfigError, CrdtCacheError, Node

WRONG_VALUES = [
    lambda cache: cache.cached(ttl=0)(lambda: 1),
    lambda cache: cache.cached(ttl="soon")(lambda: 1),
    lambda cache: cache.namespace("n", stale_ttl="soon"),
    lambda cache: cache.set("a", 1, ttl=0),
    lambda cache: cache.add("a", 1, confirm="most"),
    lambda cache: cache.lock("a", ttl=0).__enter__(),
    lambda cache: cache.set("a", 1, pin=True),
    lambda cache: cache.on("sett"),
    lambda cache: cache.watch(buffer=0),
    lambda cache: cache.wait_seen("soon"),
    lambda cache: cache.wait_replicated(to="some"),
]
WRONG_TYPES = [
    lambda cache: cache.set("a", 1, ttl=[]),
    lambda cache: cache.add("a", "one", counter=True),
    lambda cache: cache.on("set", call=5),
    lambda cache: cache.cached(lambda thing: 1)(object()),
    lambda cache: cache.incr("a", 1.5),
    lambda cache: cache.get_or_set("a"),
    pickle.dumps,
]


@pytest.mark.parametrize("mistake", WRONG_VALUES + WRONG_TYPES)
def test_a_mistake_has_one_error_and_writes_nothing(mistake):
    own, built_in = (ConfigError, ValueError) if mistake in WRONG_VALUES else (ArgumentTypeError, TypeError)
    cache = Node(listen=None)
    with pytest.raises(CrdtCacheError) as raised:
        mistake(cache)
    assert isinstance(raised.value, own)
    assert isinstance(raised.value, built_in)
    assert len(cache) == 0


def test_the_result_of_a_set_that_wrote_nothing_is_no_mistake_in_wait_seen():
    cache = Node(listen=None)
    assert cache.wait_seen(cache.set("a", 1, if_present=True), timeout=0)


@pytest.mark.parametrize(
    ("given", "kind", "advice"),
    [
        ("2030-01-01", ValueError, "a datetime with a time zone"),
        (date(2030, 1, 1), TypeError, "a datetime with a time zone"),
        ("1h", ValueError, "ttl= for a duration"),
    ],
)
def test_a_wrong_expires_at_is_told_what_it_takes(given, kind, advice):
    with pytest.raises(kind, match=advice) as raised:
        Node().set("key", 1, expires_at=given)
    assert isinstance(raised.value, CrdtCacheError)
