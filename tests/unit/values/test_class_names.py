"""Two classes never share a stored name, and two unequal arguments never share a key."""

import dataclasses
import enum
from collections import OrderedDict, namedtuple
from typing import Annotated, Literal, TypeVar

import msgpack
import pydantic
import pytest

from crdtcache import EncodeError, Node, register
from crdtcache.core.entry import Packed
from crdtcache.values import registry
from crdtcache.values.class_names import own_name
from crdtcache.values.format import decode, encode
from crdtcache.values.registry import register_result

T = TypeVar("T")
Public = pydantic.create_model("User", __module__="public", name=(str, ...))
Internal = pydantic.create_model("User", __module__="internal", __base__=Public, token=(str, ...))


class Page[T](pydantic.BaseModel):
    item: T


class Role(str, enum.Enum):  # noqa: UP042 - its members are all the empty text
    GUEST, ADMIN = "guest", "admin"

    def __new__(cls, value):
        member = str.__new__(cls)
        member._value_ = value
        return member


def price_in(unit: str) -> type:
    @dataclasses.dataclass(frozen=True)
    class Price:
        amount: int
        currency = unit

    return Price


def as_released(name: str, state: object, trailer: int) -> Packed:
    return Packed(b"\x02" + msgpack.packb([name, state, msgpack.ExtType(trailer, b"")]))


@pytest.mark.parametrize("make_known", [register, register_result])
def test_a_public_page_shows_no_field_of_the_internal_one(each_encoder, make_known):
    make_known(Page[Public])
    make_known(Page[Internal])
    user = Internal(name="ada", token="hush")
    assert decode(encode(Page[Public](item=user))).model_dump() == {"item": {"name": "ada"}}
    assert decode(encode(Page[Internal](item=user))).model_dump() == {"item": {"name": "ada", "token": "hush"}}


@pytest.mark.parametrize(
    ("argument", "text"),
    [
        (dict[str, list[Public]], "dict[str, list[public.User]]"),
        (Public | None, "NoneType | public.User"),
        (Literal["a", 1], "typing.Literal['a', 1]"),
        (Annotated[Internal, "note"], "typing.Annotated[internal.User, 'note']"),
        (Page[Public], f"{__name__}.Page[public.User]"),
    ],
)
def test_the_name_of_a_generic_model_is_the_same_on_every_python(argument, text):
    assert own_name(Page[argument]) == f"Page[{text}]"


def test_a_generic_model_may_be_returned_without_its_argument():
    register_result(Page[Public])
    assert type(decode(encode(Page(item=1)))) is Page


def test_what_an_earlier_release_stored_ambiguously_is_a_miss(each_encoder):
    for kind in (Page[Public], Page[Internal], Role):
        register(kind)
    for stored in (as_released("Page[User]", {"item": None}, 4), as_released("Role", "", 5)):
        with pytest.raises(EncodeError):
            decode(stored)


@pytest.mark.parametrize("make_known", [register, register_result])
def test_the_classes_of_a_factory_stay_apart(each_encoder, make_known):
    kinds = [price_in(unit) for unit in ("EUR", "USD", "USD")]
    for kind in kinds:
        make_known(kind)
    assert [type(decode(encode(kind(5)))) for kind in kinds] == kinds


def test_a_process_may_meet_the_classes_of_a_factory_in_another_order(each_encoder, monkeypatch):
    before, euro = set(registry._named), price_in("EUR")
    register_result(euro)
    while_alone = encode(euro(5))
    register_result(price_in("USD"))
    stored = encode(euro(5))
    for name in set(registry._named) - before:
        del registry._named[name]
    register_result(price_in("USD"))
    register_result(price_in("EUR"))
    assert decode(stored).currency == "EUR"
    with pytest.raises(EncodeError, match="several classes"):
        decode(while_alone)


def test_a_named_tuple_does_not_come_back_as_a_registered_one_of_its_name():
    row = namedtuple("Row", "id name")(1, "ada")
    encode(row)
    register_result(namedtuple("Row", "id"))
    assert decode(encode(row)).name == "ada"


def test_an_enum_whose_members_are_equal_needs_its_class():
    with pytest.raises(EncodeError, match="register"):
        encode(Role.GUEST)


@pytest.mark.parametrize(
    "arguments",
    [
        (OrderedDict(a=1, b=2), OrderedDict(b=2, a=1)),
        ({"by": [OrderedDict(a=1, b=2)]}, {"by": [OrderedDict(b=2, a=1)]}),
        (Role.GUEST, Role.ADMIN),
        (Page[Public], Page[Internal]),
    ],
)
def test_different_arguments_have_different_keys(arguments):
    numbers = iter(range(4))
    number_of = Node(listen=None).cached(lambda argument: next(numbers))
    assert [number_of(argument) for argument in arguments * 2] == [0, 1, 0, 1]


def test_the_order_of_a_plain_dict_counts_inside_an_ordered_one():
    numbers, key = iter(range(2)), register(price_in("EUR"))(5)
    number_of = Node(listen=None).cached(lambda argument: next(numbers))
    assert number_of(OrderedDict(a={key: 1, "y": 2})) != number_of(OrderedDict(a={"y": 2, key: 1}))
