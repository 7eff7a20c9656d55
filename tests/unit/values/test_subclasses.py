"""Subclasses of built-in types: each comes back as an equal value, or is refused when it is set."""

import datetime as dt
import enum
import uuid
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from decimal import Decimal
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import NamedTuple
from urllib.parse import urlparse

import pytest
import trio

from crdtcache import EncodeError, Node
from crdtcache.values.subclasses import plain_writer


class Status(enum.StrEnum):
    PAID = "paid"


class Level(enum.IntEnum):
    HIGH = 3


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Day(dt.date, enum.Enum):
    FIRST = 2026, 1, 1


class Row(NamedTuple):
    number: int
    text: str = "none"


class LaterDatetime(dt.datetime):
    pass


class PreciseDatetime(dt.datetime):
    """As pandas has it: equal to no plain datetime."""

    def __eq__(self, other):
        return isinstance(other, PreciseDatetime)

    __hash__ = dt.datetime.__hash__


class SerializerData(dict):
    """As of Django REST framework: a dict that knows where it comes from."""

    def __init__(self, *args, serializer):
        self.serializer = serializer
        super().__init__(*args)

    def __repr__(self):
        return "data"


class CalendarDatetime(dt.datetime):
    """As pendulum has it: with methods that a datetime lacks."""

    def for_humans(self):
        return "soon"


class ByAttribute(dict):
    def __getattr__(self, name):
        return self[name]


class LastOfEach(dict):
    """As a query string of Django or werkzeug: `dict()` of it is not what one reads."""

    def __getitem__(self, key):
        return super().__getitem__(key)[-1]


class Page(list):
    @property
    def total(self):
        return len(self)


UTC_DAY = dt.datetime(2026, 3, 1, tzinfo=dt.UTC)


@pytest.fixture
def cache():
    return Node(listen=None)


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        (Status.PAID, Status),
        (Level.HIGH, Level),
        (Access.READ | Access.WRITE, Access),
        (Day.FIRST, Day),
        (type("Text", (str,), {})("ä"), str),
        (type("Blob", (bytes,), {})(b"x"), bytes),
        (bytearray(b"x"), bytes),
        (type("Share", (float,), {})(0.5), float),
        (type("Price", (Decimal,), {})("1.50"), Decimal),
        (type("Id", (uuid.UUID,), {})(int=5), uuid.UUID),
        (LaterDatetime(2026, 3, 1, tzinfo=dt.UTC), dt.datetime),
        (SerializerData({"a": 1}, serializer=object()), dict),
        (OrderedDict(b=1, a=2), OrderedDict),
        (Counter("aab"), Counter),
        (defaultdict(list, {"a": [1]}), defaultdict),
        (deque([1, 2], maxlen=2), deque),
        (Path("/srv/data.txt"), type(Path())),
        (Path("/srv") / b"\xff.txt".decode(errors="surrogateescape"), type(Path())),
        (PurePosixPath("a/b"), PurePosixPath),
        (PureWindowsPath("C:/a"), PureWindowsPath),
    ],
    ids=lambda each: each.__name__ if isinstance(each, type) else type(each).__name__,
)
def test_an_object_that_equals_a_built_in_value_is_stored_as_that_unless_it_is_a_member(cache, value, kind):
    cache["alone"] = value
    cache["inside"] = {"k": [value, (value,)]}
    for back in (cache["alone"], cache["inside"]["k"][0], cache["inside"]["k"][1][0]):
        assert back == value
        assert type(back) is kind


def test_they_can_be_keys_and_members_of_sets(cache):
    identity = uuid.UUID(int=7)
    value = {identity: 1, Status.PAID: {Status.PAID, "open"}, Row(1): 2, Path("/a"): 3, Level.HIGH: 4}
    cache["k"] = value
    assert cache["k"] == value


def test_collections_behave_as_before(cache):
    cache["count"] = Counter("aab")
    cache["groups"] = defaultdict(list, a=[1])
    cache["last"] = deque([1, 2], maxlen=2)
    assert cache["count"]["missing"] == 0
    assert cache["groups"]["missing"] == []
    last = cache["last"]
    last.append(3)
    assert list(last) == [2, 3]


def test_a_named_tuple_keeps_its_fields_in_a_process_that_lacks_its_class(cache):
    """The class is made of the names of the fields; no code is looked up by a name that a peer has sent."""
    for row in (Row(1), namedtuple("Other", "number text")(1, "none")):
        cache["k"] = [row]
        [back] = cache["k"]
        assert back == row
        assert (back.number, back.text, back._asdict()) == (1, "none", {"number": 1, "text": "none"})
        cache["again"] = back
        assert cache._assembly.roles.replica.table.visible("again")  # it can be written again


def test_a_named_tuple_with_renamed_fields_can_be_read(cache):
    """As pandas makes them of columns such as "total price"."""
    row = namedtuple("Pandas", ["Index", "total price"], rename=True)(0, 9)
    cache["k"] = row
    assert cache["k"] == row
    assert cache["k"]._1 == 9


@pytest.mark.parametrize(
    "value",
    [
        PreciseDatetime(2026, 1, 1),
        CalendarDatetime(2026, 1, 1),
        urlparse("http://shop/"),  # a named tuple with properties such as `hostname`
        ByAttribute(a=1),
        LastOfEach(a=[1, 2]),
        Page([1]),
        trio.Path("/srv"),  # with methods to await
        Path("/srv/shop").parents,  # a sequence, and no path
        defaultdict(lambda: 1),
        enum.Enum("Plain", "A").A,
    ],
    ids=lambda value: type(value).__name__,
)
def test_an_object_that_would_lose_something_is_refused(cache, value):
    for stored, place in ((value, "value "), ({"k": [value]}, r"value\['k'\]\[0\] ")):
        with pytest.raises(EncodeError, match=place):
            cache["k"] = stored


class SummerTime(dt.tzinfo):
    """A zone of another library, with an offset that depends on the day."""

    def utcoffset(self, at):
        return None if at is None else dt.timedelta(hours=1 + (3 < at.month < 11))

    def tzname(self, at):
        return "HERE"


@pytest.mark.parametrize("month", [1, 7])
def test_a_datetime_of_any_zone_comes_back_as_the_same_instant(cache, month):
    at = dt.datetime(2026, month, 1, 12, tzinfo=SummerTime())
    cache["at"] = at
    assert cache["at"] == at
    assert cache["at"].isoformat() == at.isoformat()
    assert cache["at"].tzname() == "HERE"
    cache["time"] = dt.time(12, tzinfo=SummerTime())  # its offset is not known, so it counts as none
    assert cache["time"] == dt.time(12)


def test_numpy_scalars_are_stored_as_python_has_them(cache):
    numpy = pytest.importorskip("numpy")
    for scalar in ("int64(5)", "uint8(5)", "float32(0.1)", "float64(0.1)", "bool_(True)", "str_('a')", "complex64(1j)"):
        value = eval(f"numpy.{scalar}")
        cache["k"] = {"n": value}
        assert cache["k"]["n"] == value
        assert type(cache["k"]["n"]).__module__ == "builtins"
    cache["day"] = numpy.datetime64("2026-01-02")
    assert cache["day"] == dt.date(2026, 1, 2)
    for exact in (numpy.datetime64("2026-01-02T00:00:00.000000001"), numpy.datetime64("NaT", "s")):
        cache["k"] = exact
        assert repr(cache["k"]) == repr(exact)


def test_datetimes_are_stored_while_freezegun_has_stopped_the_clock(cache):
    freezegun = pytest.importorskip("freezegun")
    with freezegun.freeze_time("2026-03-01"):
        now = dt.datetime.now(dt.UTC)
        cache["seen"] = {"at": now, "day": dt.date.today()}
        assert cache["seen"] == {"at": now, "day": now.date()}
    assert cache["seen"] == {"at": UTC_DAY, "day": UTC_DAY.date()}
    assert type(cache["seen"]["at"]) is dt.datetime


def test_a_class_of_its_own_extends_nothing():
    assert plain_writer(object) is None
