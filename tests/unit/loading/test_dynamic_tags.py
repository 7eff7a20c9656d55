"""A result has the tags of the cached calls that it made, and those that its function added while it ran."""

import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import trio

from crdtcache import MISSING, KeyTypeError, Node
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster
from tests.waiting import eventually

WAYS = {
    "cached": lambda cache: cache.cached(tags=["product:{number}"])(lambda number: 7),
    "template": lambda cache: cache.cached(key="price:{number}", tags=["product:{number}"])(lambda number: 7),
    "stale": lambda cache: cache.cached(ttl=60, stale_ttl=60, tags=["product:{number}"])(lambda number: 7),
    "not stored": lambda cache: cache.cached(cache_if=callable, tags=["product:{number}"])(lambda number: 7),
    "get_or_set": lambda cache: lambda number: cache.get_or_set(number, 7, tags=[f"product:{number}"]),
    "added": lambda cache: cache.cached(lambda number: cache.add_tags(f"product:{number}")),
    "batch": lambda cache: (
        lambda number: cache.cached_many(key="p:{}", tags=["product:{}"])(lambda ids: dict.fromkeys(ids, 7))([number])
    ),
}


@pytest.fixture
def cache():
    return Node(clock=FakeClock())


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("is_warm", [False, True], ids=["cold", "warm"])
def test_a_result_inherits_through_any_depth(cache, way, is_warm):
    price = WAYS[way](cache)
    box = cache.cached(key="box")(lambda: [price(5)])
    page = cache.cached(key="page", tags=["pages"])(lambda: [box()])
    for _ in range(2 * is_warm):
        price(5)
    for tag, left in (("product:6", {"box", "page"}), ("product:5", set()), ("pages", {"box"})):
        page()
        cache.invalidate_tags(tag)
        assert cache.get_many(["box", "page"]).keys() == left


def test_tasks_and_errors_hand_their_tags_on(cache):
    @cache.cached(tags=["product:{number}"])
    async def price(number):
        return 7 // number

    @cache.cached(key="page")
    async def page():
        async with trio.open_nursery() as nursery:
            nursery.start_soon(price, 1)
        with suppress(ZeroDivisionError):
            await price(0)

    for tag in ("product:0", "product:1"):
        trio.run(page)
        assert "page" in cache
        cache.invalidate_tags(tag)
        assert "page" not in cache


@pytest.mark.parametrize("way", ["inherited", "added", "added, in use"])
def test_an_invalidation_during_the_load_wins_and_one_before_it_does_not(cache, way):
    price, during = WAYS["cached"](cache), [lambda: cache.invalidate_tags("product:5")]

    @cache.cached(key="page")
    def page():
        if way == "inherited":
            price(5)
        if during:
            during.pop()()
        if way != "inherited":
            cache.add_tags(["product:5"])

    if way == "added, in use":
        price(5)
    page()
    assert "page" not in cache
    for _ in range(2):
        page()
        assert "page" in cache
        cache.invalidate_tags("product:5")


def test_the_invalidation_of_another_node_wins_only_during_the_load():
    with MemoryCluster(2) as cluster:
        here, there = cluster
        during = []

        def invalidate():
            there.invalidate_tags("product:5")
            cluster.advance()

        @here.cached(key="page")
        def page():
            for each in during:
                each()
            here.add_tags("product:5")

        for is_during in (True, False, False, True):
            cluster.advance("1s")
            during[:] = [invalidate] * is_during
            if page.peek() is not MISSING:
                invalidate()
            page()
            assert ("page" in here) is not is_during


def test_a_caller_that_comes_after_the_invalidation_gets_no_older_result(cache):
    rows, read, go_on = ["old"], threading.Event(), threading.Event()

    @cache.cached(key="page")
    def page():
        row = rows[-1]
        read.set()
        assert go_on.wait(60)
        cache.add_tags("rows")
        return row

    with ThreadPoolExecutor(2) as pool:
        early = pool.submit(page)
        assert read.wait(60)
        rows.append("new")
        cache.invalidate_tags("rows")
        late = pool.submit(page)
        eventually(lambda: cache._flights.find("page").wakers)
        go_on.set()
    assert (early.result(), late.result(), cache["page"]) == ("old", "new", "new")


def test_a_transaction_reads_past_a_result_whose_learned_tag_it_has_invalidated(cache):
    row = contextvars.ContextVar("row", default="old")
    page = cache.cached(key="page")(lambda: cache.add_tags("rows") or row.get())
    with cache.deferred():
        row.set("new")
        cache.invalidate_tags("rows")
        assert (contextvars.Context().run(page), page.peek(), page()) == ("old", "old", "new")
    assert page.peek() is MISSING


def test_a_value_that_is_put_in_place_of_a_result_does_not_outlive_its_new_tag(cache):
    row = {"team": "old"}
    page = cache.cached(key="page")(lambda: cache.add_tags(row["team"]) or "loaded")
    page()
    row["team"] = "new"
    page.put("by hand")
    cache.invalidate_tags("new")
    assert page() == "loaded"


@pytest.mark.parametrize("tenant", [None, lambda: "acme"])
@pytest.mark.parametrize(("name", "tag"), [("long" * 300, "rows"), ("ada", "long" * 300)], ids=["key", "tag"])
def test_a_put_with_a_long_key_or_tag_does_not_pass_for_a_run_that_adds_tags(tenant, name, tag):
    cache = Node(tenant=tenant)
    row = cache.cached(key="row:{name}", tags=[tag])(lambda name: "loaded")
    save = cache.writes("row:{name}")(lambda name: "saved")
    row(name)
    for value in "first", "second":
        assert row.put(value, name) is not None
        assert row(name) == value
    save(name)
    assert row(name) == "saved"
    cache.invalidate_tags(tag)
    assert row(name) == "loaded"


def test_tags_stay_with_their_run_and_a_part_of_another_node_keeps_the_result_out(cache):
    other = Node()
    price = WAYS["cached"](other)
    cache.add_tags("nothing runs")
    cache.cached(key="page")(lambda: price(5))()
    assert list(cache) == []
    with pytest.raises(KeyTypeError):
        cache.add_tags(5)
