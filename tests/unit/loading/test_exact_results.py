"""A key has all that a result depends on, and a hit has the classes that the miss had."""

import asyncio
import dataclasses
import sqlite3
import uuid
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

from crdtcache import ConfigError, Node
from crdtcache.native import extension
from tests.extras import needed

SAMPLES = [
    *("a", b"a", 7, 2**70, 1.5, Decimal("1.50"), [1], {"a": 1}, {1}, frozenset({1})),
    *(date(2020, 1, 2), datetime(2020, 1, 2, 3, tzinfo=UTC, fold=1), timedelta(1, 2), uuid.UUID(int=7)),
]
globals().update({f"My{kind.__name__}": type(f"My{kind.__name__}", (kind,), {}) for kind in map(type, SAMPLES)})


def of_subclass(plain):
    kind = globals()[f"My{type(plain).__name__}"]
    if isinstance(plain, uuid.UUID):
        return kind(int=plain.int)
    return kind(*plain.__reduce_ex__(4)[1]) if isinstance(plain, date | timedelta) else kind(plain)


def hit_and_runs(value):
    runs = []
    load = Node().cached(key="value")(lambda: runs.append(1) or value)
    load()
    return load(), len(runs)


@pytest.mark.parametrize("plain", SAMPLES, ids=repr)
def test_a_hit_has_the_subclass_of_a_built_in_type_and_its_attributes(plain):
    value = of_subclass(plain)
    vars(value)["unit"] = "kg"
    alone, runs = hit_and_runs(value)
    [nested], _ = hit_and_runs([value])
    for hit in alone, nested:
        assert (type(hit), hit, hit.unit, runs) == (type(value), plain, "kg", 1)


@pytest.mark.parametrize("value", [bytearray(b"ab"), memoryview(b"ab").cast("c")], ids=type)
def test_a_hit_has_the_class_of_a_buffer(value):
    alone, runs = hit_and_runs(value)
    [nested], _ = hit_and_runs([value])
    assert [(type(hit), hit) for hit in (alone, nested)] == [(type(value), value)] * 2
    assert runs == 1 or extension is None


def test_a_hit_has_the_scalars_of_numpy():
    needed("numpy")
    import numpy as np

    value = [np.float64(1.5), np.int32(7), np.bool_(True), np.str_("a"), np.datetime64("2020-01-02")]
    hit, runs = hit_and_runs(value)
    assert (hit, [*map(type, hit)], runs) == (value, [*map(type, value)], 1)


def test_a_result_of_a_subclass_that_no_other_process_can_find_is_not_stored():
    class Local(str):
        __slots__ = ()

    hit, runs = hit_and_runs([Local("a")])
    assert (type(hit[0]), runs) == (Local, 2)


def test_closures_over_two_connections_cannot_have_one_template():
    cache = Node()

    def orders_in(database, **options):
        return cache.cached(key="orders:{page}", **options)(lambda page: database.total_changes + page)

    with closing(sqlite3.connect(":memory:")) as north, closing(sqlite3.connect(":memory:")) as south:
        assert orders_in(north)(1) == orders_in(north)(1) == 1
        with pytest.raises(ConfigError, match=r"ignore=\['database'\]"):
            orders_in(south)
        assert orders_in(south, ignore=["database"]).peek(1) == 1


def test_a_time_with_an_offset_invalidates_the_equal_time_in_a_zone():
    slot = Node().cached(key="slot:{at}")(lambda at: at.hour)
    berlin = datetime(2020, 1, 1, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    assert slot(berlin) == 9
    assert slot.invalidate(datetime.fromisoformat(berlin.isoformat()))


def test_an_invalidation_reaches_the_release_whose_schema_has_other_fields(monkeypatch):
    prices = [1]
    row = Node().cached(ignore=["prices"])(lambda schema: [len(dataclasses.fields(schema)), prices[-1]])
    old, new = (dataclasses.make_dataclass("Schema", names) for names in (["a"], ["a", "b"]))
    monkeypatch.setattr("crdtcache.loading.keys.call_keys.class_name", lambda _: "shop.Schema")  # as in two processes
    assert [row(old), row(new)] == [[1, 1], [2, 1]]
    prices.append(2)
    row.invalidate(new)
    assert row(old) == [1, 2]


@pytest.mark.parametrize("first", [None, "a job"])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_call_with_the_request_of_flask_is_not_cached_after_one_without(first, is_async):
    needed("flask")
    import flask

    def greeting(page, request):
        return request.args["name"] if request is flask.request else "nobody"

    async def agreeting(page, request):
        return greeting(page, request)

    cached = Node().cached(key="greeting:{page}", ignore=["request"])(agreeting if is_async else greeting)
    call = (lambda *args: asyncio.run(cached(*args))) if is_async else cached
    assert call(1, first) == "nobody"
    for page, name in [(2 if first else 1, "Ada"), (2, "Bob"), (1, "Eve")]:
        with flask.Flask(__name__).test_request_context(f"/?name={name}"):
            assert call(page, flask.request) == name
