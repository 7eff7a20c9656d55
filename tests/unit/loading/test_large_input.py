"""Large arguments and results are not copied whole."""

import hashlib
import tracemalloc
from collections import OrderedDict
from dataclasses import dataclass
from datetime import date
from types import SimpleNamespace

import pytest

from crdtcache import Node, register
from crdtcache.cache.long_keys import short_key
from crdtcache.loading.keys import argument_bytes, call_keys
from crdtcache.values.format import encode_tree
from tests.extras import needed


@dataclass
class Upload:
    title: str
    content: object


register(Upload, name="tests.large.Upload")


def numbers(size):
    return needed("numpy").arange(size // 8)


ARGUMENTS = {
    "array": numbers,
    "array by columns": lambda size: numbers(size).reshape(-1, 2).T,
    "array with gaps": lambda size: numbers(2 * size).reshape(2, -1)[:, ::-2],
    "array of records": lambda size: numbers(size).view([("at", "M8[s]"), ("level", ">f4", 2)]),
    "arrays in a dict": lambda size: {"pixels": numbers(size), "labels": numbers(80)},
    "text": lambda size: "x" * size,
    "accents": lambda size: "é" * size,
    "bytes": bytes,
    "messages": lambda size: [{"role": "user", "content": "ü" * size, "at": None}, {"b": 1, "a": 2.5}],
    "rows": lambda size: [{"text": "x" * 2_000, "id": number} for number in range(size // 2_000)],
    "late date": lambda size: ["x" * size, date(2030, 1, 2)],
    "ordered": lambda size: OrderedDict(z=bytes(size), a={"y": 1, "x": 2}),
    "record": lambda size: (Upload("scan", {(2, 1): {"x" * size}, 1: None}),),
}
ODD_TEXT = {"half": lambda size: "\ud800" * size, "half in a list": lambda size: ["\ud800" + "x" * size]}


def peak_of(call):
    tracemalloc.start()
    try:
        call()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("other", [7, "\udc80"], ids=["number", "file name"])
@pytest.mark.parametrize("kind", ARGUMENTS | ODD_TEXT)
def test_pieces_give_the_key_of_the_whole(kind, other, monkeypatch):
    monkeypatch.setattr(argument_bytes, "LARGE", 300_000)
    argument = (ARGUMENTS | ODD_TEXT)[kind](600_000)
    function = Node().cached(lambda first, second: None)
    key = function.key(argument, other)
    monkeypatch.setattr(call_keys, "encoded_argument", encode_tree)
    monkeypatch.setattr(argument_bytes, "is_large", lambda _: False)
    assert key == function.key(argument, other)


@pytest.mark.thorough
@pytest.mark.parametrize("kind", ARGUMENTS)
def test_a_large_argument_is_not_copied(kind, monkeypatch):
    monkeypatch.setattr(argument_bytes, "LARGE", 300_000)
    argument = ARGUMENTS[kind](20_000_000)
    function = Node().cached(lambda argument: None)
    assert peak_of(lambda: function(argument)) < 10_000_000


def test_a_large_argument_without_an_encoding_is_refused_by_name():
    cycle = []
    cycle.append(cycle)
    function = Node().cached(lambda pages: None)
    for part in (object(), cycle):
        with pytest.raises(TypeError, match="the argument pages"):
            function([bytes(9_000_000), part])


RESULTS = {
    "rows": lambda size: [{"text": f"{number:1000}"} for number in range(size // 1_000)],
    "pickle": lambda size: SimpleNamespace(pages=[bytes(size // 100) for _ in range(100)]),
    "array": lambda size: needed("numpy").zeros(size, "uint8"),
}


@pytest.mark.parametrize("kind", RESULTS)
def test_a_result_above_the_limit_is_not_encoded_whole(kind):
    result = RESULTS[kind](20_000_000)
    cache = Node(max_value_bytes=500_000, pickle_key="k" * 32)
    export = cache.cached(key="export")(lambda: result)
    for _ in range(3):  # later misses take the short path
        assert peak_of(export) < 10_000_000
    assert export() is result


@pytest.mark.parametrize("twice", [lambda part: [part, part], lambda part: Upload("", {1: part, 2: part})])
def test_parts_that_hold_each_other_twice_are_refused(twice, monkeypatch):
    monkeypatch.setattr(argument_bytes, "LARGE", 300_000)
    argument = [1]
    for _ in range(40):
        argument = twice(argument)
    with pytest.raises(TypeError, match="more than 4 GB"):
        Node().cached(ttl=60)(lambda rows: 1)(argument)


def test_an_endless_key_is_refused():
    with pytest.raises(TypeError, match="more than 4 GB"):
        Node().set(("x" * 1_000_000,) * 5_000, 1)


@pytest.mark.parametrize("quotes", ["", "'", '"', "\\'\""])
def test_a_huge_key_keeps_the_digest_of_earlier_releases(quotes):
    text = "".join(chr(code) for code in range(70_000) if chr(code) not in "'\"") + "x" * 70_000 + quotes
    raw = text.encode("utf-8", "replace")
    for key in ((text,), (raw,), ("a", (text, (), -1), raw)):
        whole = hashlib.blake2b(ascii(key).encode(), digest_size=16, key=bytes(8))
        assert short_key(key, 1_024, 0)[-1] == whole.digest()


def test_a_small_argument_is_searched_for_rows_without_being_measured(monkeypatch):
    measured = []
    monkeypatch.setattr(call_keys, "is_endless", measured.append)
    assert call_keys.rows_in([Upload("", [1])]) == measured == []
