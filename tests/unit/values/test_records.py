"""Registered classes: each object comes back with the state that it had, in this release and in the next."""

import dataclasses
import enum
import functools
from typing import Any, NamedTuple, TypeVar

import attrs
import pytest

from crdtcache import ConfigError, EncodeError, Node, register
from crdtcache.values import registry
from crdtcache.values.format import decode, encode
from crdtcache.values.registry import register_result


@pytest.fixture
def cache():
    return Node(listen=None)


class Colour(enum.Enum):
    RED = 1


class Status(enum.StrEnum):
    PAID = "paid"


class Point(NamedTuple):
    x: int
    y: int = 0


@dataclasses.dataclass
class Job:
    name: str
    state: str = dataclasses.field(default="new", init=False)
    result: object = dataclasses.field(init=False)  # not there before it has run
    history: list = dataclasses.field(default_factory=list)

    def __post_init__(self):
        self.history = [*self.history, "created"]
        self.loud = self.name.upper()

    @functools.cached_property
    def handle(self):
        return object()


@dataclasses.dataclass(frozen=True, slots=True)
class Line:
    place: Point
    colour: Colour
    status: Status = Status.PAID


@dataclasses.dataclass
class Order:
    lines: list[Line]
    parent: Order | None = None


@attrs.frozen(cache_hash=True)
class Tag:
    text: str
    seen: list = attrs.field(factory=list, init=False, eq=False)


@attrs.define(slots=False)
class Box:
    size: int = attrs.field(validator=attrs.validators.instance_of(int))
    double: int = attrs.field(init=False)

    def __attrs_post_init__(self):
        self.double = 2 * self.size


def test_a_dataclass_comes_back_as_it_was_and_its_constructor_does_not_run(cache):
    register(Job)
    job = Job("import")
    job.state = "done"
    assert job.handle  # made when it is asked for, and not stored
    cache["job"] = job
    back = cache["job"]
    assert (back.name, back.state, back.history, back.loud) == ("import", "done", ["created"], "IMPORT")
    assert not hasattr(back, "result")
    assert back.handle is not job.handle


def test_the_classes_of_fields_are_registered_with_a_class(cache):
    register(Order)
    order = Order([Line(Point(1, 2), Colour.RED)], parent=Order([]))
    cache["order"] = order
    back = cache["order"]
    assert back == order
    assert type(back.lines[0].place) is Point
    assert back.lines[0].status is Status.PAID


@pytest.mark.parametrize("value", [Tag("a"), Box(2), Point(1), Colour.RED, Status.PAID], ids=lambda v: type(v).__name__)
def test_attrs_classes_named_tuples_and_enums(cache, value):
    kind = register(type(value))
    hash(value) if kind is Tag else None  # attrs keeps it, and it is another one in the next process
    cache["k"] = [value]
    assert cache["k"] == [value]
    assert type(cache["k"][0]) is kind
    if kind is Tag:
        assert hash(cache["k"][0]) == hash(value)


def test_pydantic_models_with_all_that_belongs_to_them(cache):
    pydantic = pytest.importorskip("pydantic")

    class Item(pydantic.BaseModel):
        model_config = pydantic.ConfigDict(extra="allow", frozen=True)
        number: int
        status: Status = Status.PAID
        _weight: int = pydantic.PrivateAttr(default=1)

        @pydantic.field_validator("number")
        @classmethod
        def next_number(cls, number):
            return number + 1

    class Items(pydantic.RootModel[list[Item]]):
        pass

    register(Items)
    items = Items([Item(number=1), Item(number=2, note="extra")])
    items.root[1]._weight = 5
    cache["items"] = items
    back = cache["items"]
    assert back == items
    assert (vars(back), dict(back)) == (vars(items), dict(items))
    assert back.root[0].status is Status.PAID
    assert back.root[0].model_dump(exclude_unset=True) == {"number": 2}
    assert back.root[1]._weight == 5


def test_the_next_release_has_another_field_and_lacks_one(cache):
    def release(**fields: Any) -> Any:
        kind = dataclasses.make_dataclass(
            "User", [(name, object, dataclasses.field(**options)) for name, options in fields.items()]
        )
        kind.__module__ = __name__
        return register(kind)

    required, default = {}, {"default": "free"}
    cache["old"] = release(id=required, nick=required)(1, "a")
    new = release(id=required, plan=default)
    assert cache["old"] == new(1, "free")
    cache["again"] = cache["old"]
    assert cache["again"].nick == "a"  # kept for the old release
    release(id=required, mail=required)
    assert cache.get("old") is None  # the new release must load it anew


def test_the_next_release_of_a_dataclass_of_pydantic_has_another_field(cache):
    pydantic = pytest.importorskip("pydantic")

    def release(**fields: Any) -> Any:
        kind = type("Account", (), {"__annotations__": dict.fromkeys(("id", *fields), object), **fields})
        return register(pydantic.dataclasses.dataclass(kind))

    cache["old"] = release()(1)
    release(plan=pydantic.Field(default="free"), tags=pydantic.Field(default_factory=list))
    assert (cache["old"].plan, cache["old"].tags) == ("free", [])


def test_a_dataclass_of_pydantic_may_have_an_argument_that_is_no_field(cache):
    pydantic = pytest.importorskip("pydantic")

    @pydantic.dataclasses.dataclass
    class Price:
        net: int
        tax: dataclasses.InitVar[int]

        def __post_init__(self, tax: int) -> None:
            self.gross = self.net + tax

    cache["price"] = register(Price)(100, 19)
    assert cache["price"].gross == 119


def test_a_member_that_this_release_lacks_is_the_plain_value(cache):
    register(Status)
    cache["status"] = Status.PAID
    later = enum.StrEnum("Status", {"OPEN": "open"})
    later.__module__, later.__qualname__ = Status.__module__, Status.__qualname__
    register(later)
    assert cache["status"] == "paid"


def test_a_value_of_a_class_that_is_not_registered_here_is_a_miss(cache):
    """Old code in a rolling deploy: it loads the value by itself, and does not get an object that it cannot use."""
    register(Point, name="from the next release", encode=tuple, decode=tuple)
    cache["p"] = cache["q"] = {"at": [Point(1, 2)]}
    del registry._named["from the next release"]
    load = cache.cached(key="p")(lambda: "loaded by the old code")
    assert cache.get("p") is None
    assert cache.get("q", 5) == 5
    assert "p" not in cache
    assert dict(cache.items()) == {}
    assert load() == load() == "loaded by the old code"


def test_the_return_annotation_says_which_classes_a_function_returns(cache):
    def orders() -> dict[str, list[Order] | None]: ...

    async def later() -> Tag: ...

    def unknown() -> Nowhere: ...  # noqa: F821

    for function in (orders, later, unknown, len, functools.partial(orders)):
        register_result(function)
    cache["k"] = {"a": [Order([Line(Point(1), Colour.RED)])], "tag": Tag("x")}
    assert cache["k"]["a"][0].lines[0].colour is Colour.RED
    assert cache["k"]["tag"] == Tag("x")


T = TypeVar("T")


@dataclasses.dataclass
class Box[T]:
    content: T


@dataclasses.dataclass
class Search:
    words: str


def test_the_annotations_of_a_cached_function_name_its_generic_results_and_its_arguments(cache):
    @cache.cached
    def find(search: Search) -> Box[Search]:
        runs.append(search)
        return Box(search)

    runs = []
    assert find(Search("tea")) == find(Search("tea")) == Box(Search("tea"))
    assert len(runs) == 1


class Text(dataclasses.make_dataclass("Base", ["n"]), Exception):
    pass


def test_a_class_that_cannot_be_built_without_its_constructor_needs_functions():
    with pytest.raises(ConfigError, match="give encode= and decode="):
        register(Text)


def test_a_field_that_has_no_encoding_is_named(cache):
    register(Job)
    job = Job("a", [object()])
    with pytest.raises(EncodeError, match=r"value\['history'\]\[0\] is a builtins.object"):
        cache["job"] = job


def test_a_slot_that_is_no_field_is_kept():
    class Tracked:
        __slots__ = ("created_by",)

    @register
    @dataclasses.dataclass(slots=True)
    class Parcel(Tracked):
        number: int

    cache, parcel = Node(listen=None), Parcel(7)
    parcel.created_by = "ada"
    cache["parcel"] = parcel
    assert cache["parcel"].created_by == "ada"


def test_a_computed_field_that_this_object_lacks_makes_no_miss(each_encoder):
    pydantic = pytest.importorskip("pydantic")

    @register
    @dataclasses.dataclass
    class Parcel:
        weight: int
        is_heavy: bool = dataclasses.field(init=False, default=False)
        fee: int = dataclasses.field(init=False)

        def __post_init__(self):
            if self.weight > 9:
                self.is_heavy, self.fee = True, 5

    @register
    class Letter(pydantic.BaseModel):
        weight: int
        _fee: int = pydantic.PrivateAttr()

        def model_post_init(self, _context):
            if self.weight > 9:
                self._fee = 5

    assert vars(decode(encode(Parcel(1)))) == {"weight": 1}
    assert decode(encode(Letter(weight=1))) == Letter(weight=1)


def test_a_field_that_a_handwritten_init_leaves_at_its_default_makes_no_miss(each_encoder):
    @register
    @dataclasses.dataclass(init=False)
    class Ticket:
        note: str = "none"

        def __init__(self, note=None):
            if note:
                self.note = note

    assert [decode(encode(each)).note for each in (Ticket(), Ticket("urgent"))] == ["none", "urgent"]


def test_a_field_that_a_descriptor_keeps_under_another_name_makes_no_miss(each_encoder):
    class Whole:
        def __get__(self, owner, _kind):
            return 1 if owner is None else owner._count

        def __set__(self, owner, count):
            owner._count = int(count)

    @register
    @dataclasses.dataclass
    class Stock:
        count: Whole = Whole()  # noqa: RUF009 - a descriptor

        def __post_init__(self):
            self.count = min(self.count, 9)

    assert decode(encode(Stock(12))).count == 9


def test_a_property_named_dict_hides_no_field(each_encoder):
    @register
    @dataclasses.dataclass
    class Visit:
        count: int = 0

        @property
        def __dict__(self):
            return {"count": str(self.count)}

    assert decode(encode(Visit(5))).count == 5


def test_a_new_field_that_a_validator_computes_makes_a_miss(cache):
    pydantic = pytest.importorskip("pydantic")

    @register
    class Cart(pydantic.BaseModel):
        prices: list[int]

    cache["cart"] = Cart(prices=[2, 3])

    @register
    class Cart(pydantic.BaseModel):
        prices: list[int]
        total: int = 0

        @pydantic.model_validator(mode="after")
        def add_up(self):
            self.total = sum(self.prices)
            return self

    assert cache.get("cart") is None


def test_storing_runs_no_cached_property_of_a_class_with_slots(each_encoder):
    @register
    @attrs.define
    class Host:
        name: str

        @functools.cached_property
        def connection(self):
            pytest.fail("it has run")

    assert decode(encode(Host("a"))) == Host("a")


def test_a_subclass_of_a_named_tuple_keeps_its_own_attributes(each_encoder):
    place = register(type("Place", (Point,), {}))(1, 2)
    place.label = "home"
    assert decode(encode(place)).label == "home"


def test_the_error_for_a_model_of_pydantic_1_names_the_minimum(cache):
    model = pytest.importorskip("pydantic.v1").create_model("Old", number=1)
    with pytest.raises(ConfigError, match=r"needs pydantic 2\.0"):
        register(model)
    with pytest.raises(EncodeError, match=r"needs pydantic 2\.0"):
        cache["old"] = [model()]
