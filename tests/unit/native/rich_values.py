"""Random values of all the types that MessagePack lacks, with the unusual classes that the C code must leave alone."""

import dataclasses
import enum
import functools
import uuid
from collections import OrderedDict, deque, namedtuple
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import attrs
import msgpack
import pydantic

from crdtcache import register


@dataclasses.dataclass
class Order:
    first: Any
    second: Any = 2
    later: Any = dataclasses.field(init=False, repr=False, compare=False)

    @functools.cached_property
    def derived(self):
        return object()


@dataclasses.dataclass(frozen=True, slots=True)
class Slotted:
    first: Any
    second: Any = 2


@dataclasses.dataclass(frozen=True)
class SlotsAndDict(Slotted):
    third: Any = 3


@dataclasses.dataclass
class Masked:
    first: Any

    def __getattribute__(self, name):
        return {"first": "masked"} if name == "__dict__" else super().__getattribute__(name)


@attrs.define(frozen=True, cache_hash=True)
class Hashed:
    first: Any
    second: Any = 2


@attrs.define(slots=False)
class Attributed:
    first: Any


class Product(pydantic.BaseModel):
    first: Any
    second: Any = 2


class Open(pydantic.BaseModel, extra="allow"):
    first: Any
    _private: int = 5


class Root(pydantic.RootModel[Any]):
    pass


class Pair(NamedTuple):
    first: Any
    second: Any = 2


class Swapped(Pair):
    @classmethod
    def _make(cls, items):
        return cls(*reversed(list(items)))


class Custom:
    def __init__(self, first):
        self.first = first


class Seasonal(tzinfo):
    def utcoffset(self, at):
        return timedelta(hours=at.month % 2) if at else None

    def tzname(self, at):
        return "seasonal"

    def dst(self, at):
        return None


Colour = enum.Enum("Colour", "RED GREEN")
Status = enum.StrEnum("Status", "PAID SENT")
Rank = enum.IntEnum("Rank", "LOW HIGH")
Rights = enum.Flag("Rights", "READ WRITE")
Unknown = enum.StrEnum("Unknown", "TEXT")
UnknownPair = namedtuple("UnknownPair", "first second")

RECORDS = [Order, Slotted, SlotsAndDict, Masked, Hashed, Attributed, Product, Open, Root, Pair, Swapped]
ZONES = [
    *(None, None, UTC, UTC, Seasonal(), ZoneInfo("UTC"), ZoneInfo("Europe/Berlin")),
    *(timezone(timedelta(0), "zero"), timezone(timedelta(microseconds=-1)), timezone(timedelta(hours=2), "é" * 90)),
]
CONSTANTS = [
    *(*Colour, *Status, *Rank, *Rights, Rights.READ | Rights.WRITE, Unknown.TEXT, 1j, 2**64, -(2**63) - 1, 2**64 - 1),
    *(datetime.min, datetime.max, date.min, date.max, timedelta.min, timedelta.max, PurePosixPath("/a")),
    *map(Decimal, ["NaN12", "-0", "Infinity", "1E+30", "1" * 116, "1" * 117, "1" * 300]),
    *(uuid.UUID(int=0), uuid.UUID(int=2**128 - 1), msgpack.ExtType(99, b"abc"), msgpack.Timestamp(1)),
]


def register_all():
    for kind in (*RECORDS, Colour, Status, Rank, Rights):
        register(kind, name=f"native.{kind.__name__}")
    register(Custom, name="native.Custom", encode=lambda custom: [custom.first], decode=lambda items: Custom(*items))


def rich_atom(rng):
    at = datetime.min + timedelta(microseconds=rng.randrange(10**12, 3 * 10**17))
    at = at.replace(tzinfo=rng.choice(ZONES), fold=rng.randrange(2))
    decimal = Decimal(rng.randrange(-(10**18), 10**18) >> rng.randrange(60)).scaleb(rng.randrange(-9, 3))
    span = timedelta(microseconds=rng.randrange(-(10**15), 10**15))
    identity = uuid.UUID(int=rng.getrandbits(128))
    return rng.choice([at, at, at.date(), at.timetz(), decimal, span, identity, *rng.choices(CONSTANTS, k=4)])


def rich_container(rng, part, hashable):
    """`part` and `hashable` return the things to put in."""
    match rng.randrange(8):
        case 0:
            return tuple(part() for _ in range(rng.choice([0, 1, 2, 3, 14, 15])))
        case 1:
            item = rng.choice(
                [hashable, lambda: rng.randrange(-9, 9), lambda: str(rng.random()), lambda: rng.randbytes(1)]
            )
            return rng.choice([set, frozenset])(item() for _ in range(rng.randrange(5)))
        case 2:
            return rng.choice([dict, OrderedDict])({(hashable(), hashable()): part(), hashable(): part()})
        case 3:
            return rng.choice([Custom, Root, lambda first: UnknownPair(first, 1), lambda first: deque([first])])(part())
    return _record(rng, part)


def _record(rng, part):
    kind = rng.choice([kind for kind in RECORDS if kind is not Root])
    has_second = kind not in (Masked, Attributed) and rng.random() < 0.7
    record = kind(first=part(), **({"second": part()} if has_second else {}))
    if rng.random() < 0.3:  # as another release or a careless caller leaves it
        if kind is Order:
            rng.choice(
                [lambda: record.derived, lambda: vars(record).pop("second"), lambda: vars(record).update(later=1)]
            )()
        elif kind in (Slotted, Hashed):
            object.__delattr__(record, "second")
        elif kind is Product:
            rng.choice([lambda: vars(record).pop("second"), lambda: vars(record).update(more=1)])()
    return record
