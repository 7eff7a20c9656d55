"""A key has all that a result depends on, and a hit has the classes that the miss had."""

import asyncio
import dataclasses
import uuid
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

from crdtcache import Node
from crdtcache.config.times_and_sizes import MISSING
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


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("is_batch", [False, True])
def test_a_second_closure_over_another_object_runs_uncached(is_async, is_batch, caplog):
    cache = Node()
    run = asyncio.run if is_async else lambda result: result
    page = [1] if is_batch else 1

    class Client:
        def __init__(self, name):
            self.answer = {1: name} if is_batch else name

    def orders_in(client, **options):
        async def aorders(page):
            return client.answer

        decorator = (cache.cached_many if is_batch else cache.cached)(key="orders:{page}", **options)
        return decorator(aorders if is_async else lambda page: client.answer)

    north, south = Client("north"), Client("south")
    first = orders_in(north)
    assert run(first(page)) == north.answer
    for _ in range(2):
        second = orders_in(south)
        assert run(second(page)) == run(second(page)) == south.answer
        status = run(second.with_status(page))
        assert (status[1] if is_batch else status)[:2] == ("south", "loaded")
    assert (first.peek(1), second.peek(1)) == ("north", MISSING)
    assert caplog.text.count("ignore=['client']") == 1
    assert orders_in(south, ignore=["client"]).peek(1) == "north"
    for end in second.invalidate, lambda page: run(second.refresh(page)), lambda _: second.put("south", 1):
        run(first(page))
        end(page)
        assert first.peek(1) is MISSING


def test_closures_over_two_sessions_share_nothing():
    needed("sqlalchemy")
    from sqlalchemy import create_engine
    from sqlalchemy.orm import Session

    cache, numbers = Node(), iter(range(9))

    def request(engine):
        with Session(engine) as session:
            return cache.cached(key="orders", ignore=["numbers"])(lambda: session and next(numbers))()

    north, south = create_engine("sqlite://"), create_engine("sqlite://")
    assert [request(each) for each in (north, north, south, south, north)] == [0, 1, 2, 3, 4]


def test_a_time_with_an_offset_invalidates_the_equal_time_in_a_zone():
    slot = Node().cached(key="slot:{at}")(lambda at: at.hour)
    berlin = datetime(2020, 1, 1, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    assert slot(berlin) == 9
    assert slot.key(berlin) != slot.key(berlin.astimezone(ZoneInfo("Africa/Lagos")))  # which has no summer time
    slot.invalidate(datetime.fromisoformat(berlin.isoformat()))
    assert slot.peek(berlin) != 9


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
