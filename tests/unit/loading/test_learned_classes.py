"""A process accepts the record classes that its cached functions have returned, and no others."""

import enum
from dataclasses import dataclass, make_dataclass

import msgpack
import pytest

from crdtcache import EncodeError, Node
from crdtcache.core.entry import Packed
from crdtcache.values import registry
from crdtcache.values.format import decode

SHAPES = {
    "alone": lambda part: part,
    "in a dict": lambda part: {"parts": [part]},
    "in a record": make_dataclass("Box", [("content", object)]),
    "beside an enum": lambda part: (part, enum.Enum("Side", "LEFT").LEFT),
}


@dataclass
class NeverReturned:
    size: int


@pytest.mark.parametrize("shape", SHAPES)
def test_a_returned_record_is_cached(shape):
    result = SHAPES[shape](make_dataclass("Part", ["size"])(3))
    load = Node().cached(key="part")(lambda: result)
    assert (load(), load(), load.cache_info().hits) == (result, result, 1)


def test_classes_of_one_name_stay_apart():
    kinds = [make_dataclass("Answer", [field]) for field in ("city", "year")]
    ask = Node().cached(key="answer:{number}")(lambda number: kinds[number](1))
    assert [type(ask(number)) for number in (0, 1, 0, 1)] == kinds * 2
    assert ask.cache_info().hits == 2


def test_neither_set_nor_stored_bytes_add_a_class():
    with pytest.raises(EncodeError, match="register"):
        Node().set("part", NeverReturned(3))
    sent = msgpack.packb([f"{__name__}.NeverReturned", {"size": 3}, msgpack.ExtType(4, b"")])
    with registry.learning_classes(), pytest.raises(EncodeError, match="not registered"):
        decode(Packed(b"\x02" + sent))


def test_learning_an_enum_changes_no_key():
    colour = enum.StrEnum("Colour", "red")
    paint = make_dataclass("Paint", [("colour", colour)])
    cache = Node()
    price = cache.cached(lambda wanted: 1)
    before = price.key(colour.red), price.key({"any of": [colour.red]})
    cache.get_or_set("paint", lambda: paint(colour.red))
    assert cache["paint"].colour is colour.red
    assert (price.key(colour.red), price.key({"any of": [colour.red]})) == before


def test_the_number_of_learned_classes_is_bounded(monkeypatch):
    monkeypatch.setattr(registry, "_MOST_LEARNED", len(registry._learned) + 2)
    cache = Node()
    for number in range(5):
        cache.get_or_set(number, make_dataclass("Fresh", []))
    assert list(cache) == [0, 1]
