"""Values of each kind. As a program it prints their bytes, which for a release go into `data/values-VERSION.txt`."""

import collections
import dataclasses
import enum
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePosixPath
from typing import NamedTuple, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import pydantic

from crdtcache import register
from crdtcache.values.format import encode

T = TypeVar("T")


class Colour(enum.Enum):
    RED = 1


class Status(enum.StrEnum):
    PAID = "paid"


class Access(enum.Flag):
    READ, WRITE = 1, 2


class Point(NamedTuple):
    x: int
    colour: Colour


@dataclasses.dataclass
class Job:
    name: str
    loud: str = dataclasses.field(init=False)
    state: str = dataclasses.field(init=False, default="new")
    result: object = dataclasses.field(init=False, repr=False, compare=False)  # not set yet

    def __post_init__(self):
        self.loud = self.name.upper()


@dataclasses.dataclass(frozen=True, slots=True)
class Line:
    place: Point
    status: Status
    access: Access


@attrs.frozen(cache_hash=True)
class Tag:
    text: str


class Item(pydantic.BaseModel, extra="allow"):
    price: int = 0
    _discount: int = 3
    _client: object = pydantic.PrivateAttr()


class Listing[T](pydantic.BaseModel):
    items: list[T]


class Results(NamedTuple):
    """Registers the classes that it names, as a cached function would."""

    others: Job | Line | Tag | Listing[int] | Listing[Colour] | pydantic.RootModel[list[int]]


def values() -> dict[str, object]:
    register(Results)
    register(Listing[Item])
    return {
        "plain": {"a": [1, 2.5, None, True, b"b", "é"], 7: {}},
        "numbers": [2**70, Decimal("1.50"), 1j, UUID(int=7), PurePosixPath("/a")],
        "times": [datetime(2020, 1, 2, tzinfo=UTC), date(2020, 1, 2), time(3, 4), timedelta(5)],
        "zone": datetime(2020, 1, 2, tzinfo=ZoneInfo("Europe/Paris")),
        "sets": {1, "a", (2, "b"), None, Decimal(4), Colour.RED, frozenset({3, "c", frozenset({4.5, ()})})},
        "collections": [collections.OrderedDict(b=1, a=2), collections.deque([1], 2), collections.Counter("aab")],
        "dataclass": Job("import"),
        "slots": Line(Point(1, Colour.RED), Status.PAID, Access.READ | Access.WRITE),
        "attrs": Tag("a"),
        "model": Item(note="extra"),
        "root-model": pydantic.RootModel[list[int]]([1]),
        "generic": Listing[int](items=[1]),
        "renamed-registered": Listing[Item](items=[Item(price=5)]),
        "renamed-annotated": Listing[Colour](items=[Colour.RED]),
    }


if __name__ == "__main__":
    from tests.compat import stored_values  # noqa: PLW0406 - under the module name that readers know

    for name, value in stored_values.values().items():
        print(name, encode(value).hex())
