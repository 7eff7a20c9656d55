"""A key that a visitor wrote never raises: text beyond the limit, file names that are not UTF-8."""

import time

import pytest

from crdtcache import Node
from crdtcache.cache.long_keys import short_key
from crdtcache.errors import KeyTypeError
from tests.node_clock import FakeClock

TOO_LONG = "search:" + "lorem " * 300
NOT_UTF_8 = b"caf\xe9.txt".decode("utf-8", "surrogateescape")


@pytest.mark.parametrize(
    "key",
    [TOO_LONG, "я" * 600, "k" * 1_022, NOT_UTF_8, b"k" * 1_100, ("user", TOO_LONG), ("user", NOT_UTF_8), (TOO_LONG, 1)],
    ids=lambda key: ascii(key)[:20],
)
def test_every_call_takes_any_text_as_a_key(key):
    node = Node(listen=None, ttl=60, clock=FakeClock())
    assert (node.get(key, "none"), key in node, node.version(key), node.delete(key)) == ("none", False, None, False)
    node[key] = ["value"]
    assert (node[key], node.get(key), node.peek(key), key in node, len(node)) == (
        ["value"],
        ["value"],
        ["value"],
        True,
        1,
    )
    assert node.ttl(key) > 59
    assert node.touch(key, 90)
    assert node.ttl(key) > 89
    assert "is here" in node.inspect(key)
    assert node.version(key) is not None
    assert node.get_or_set(key, "other") == node.setdefault(key, "other") == ["value"]
    assert node.add(key, "other") is False
    assert [node[each] for each in node] == [["value"]]
    assert node.pop(key) == ["value"]
    node.set_many({key: 1})
    assert node.get_many([key, "absent"]) == {key: 1}
    assert node.evict(key)
    assert node.delete_many([key]) == 1
    assert node.get_or_set(key, lambda: 5) == node[key] == 5


def test_two_long_texts_are_two_keys_and_begin_as_they_did():
    node = Node(listen=None)
    node[TOO_LONG], node[TOO_LONG + "!"] = 1, 2
    assert (node[TOO_LONG], node[TOO_LONG + "!"]) == (1, 2)
    assert all(key.startswith("search:lorem") and len(key) < 300 for key in node)
    searches = node.namespace("search")
    searches.clear()
    assert len(node) == 0


def test_nobody_can_write_the_short_key_of_another_text_without_the_secret():
    assert short_key(TOO_LONG, 1_024, seed=1) != short_key(TOO_LONG, 1_024, seed=2)


def test_short_keys_fit_any_limit():
    for limit in 100, 256, 1_024:
        for key in TOO_LONG, NOT_UTF_8, b"x" * 2_000, ("a" * 30, "b" * 30, "c" * 2_000), ("ä" * 3_000,):
            short = short_key(key, limit, seed=2**64 - 1)
            assert short_key(short, limit, seed=5) == short


def test_a_key_of_ten_thousand_parts_takes_no_longer_than_its_text():
    began = time.thread_time()
    short = short_key(tuple(range(10_000)), limit=1_024, seed=7)
    assert time.thread_time() - began < 1
    assert short[:-1] == tuple(range(len(short) - 1))


def test_a_number_that_is_no_key_is_named_even_if_it_does_not_equal_itself():
    with pytest.raises(KeyTypeError, match="key nan holds a float"):
        Node(listen=None).get(float("nan"))
