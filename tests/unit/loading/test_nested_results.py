"""A result is never fresher than its parts, whether a load or a writer stores it."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest
import trio

from crdtcache import MISSING, CrdtCacheError, Node
from crdtcache.testing import FakeClock
from crdtcache.values.tag_envelope import tag_versions_in
from tests.memory import MemoryCluster
from tests.waiting import eventually


class Shop:
    """A page shows a box, which shows a price."""

    def __init__(self, cache=None, **options):
        self.clock, self.rows, self.during = FakeClock(), {"tea": 10}, bool
        self.cache = cache = Node(clock=self.clock) if cache is None else cache
        self.price = cache.cached(**{"key": "price", "ttl": 60, "stale_on": KeyError, **options})(
            lambda: (self.rows["tea"], self.during())[0]
        )
        self.box = cache.cached(key="box", ttl="1h")(lambda: [self.price()])
        self.page = cache.cached(key="page", ttl="1h")(lambda: [self.box()])
        self.clock.tick(100)


@pytest.mark.parametrize("first", ["price", "box", "page"])
@pytest.mark.parametrize("tags", [[], ["tea"]])
def test_a_page_expires_with_the_lag_of_its_price(first, tags):
    shop = Shop(source_lag=5, tags=tags)
    shop.price()
    shop.cache.invalidate_tags("tea") if tags else shop.price.invalidate()
    shop.clock.tick(1)
    getattr(shop, first)()
    assert (shop.page(), shop.cache.ttl("page")) == ([[10]], 4)
    shop.rows["tea"] = 12
    shop.clock.tick(4)
    getattr(shop, first)()
    assert (shop.page(), shop.cache.ttl("page")) == ([[12]], 60)


def test_the_end_of_the_lag_reaches_a_page_of_another_node():
    with MemoryCluster(2) as cluster:
        here, there = Shop(cluster[0], source_lag=5), Shop(cluster[1])
        here.price.invalidate()
        here.box()
        cluster.advance("1s")
        there.rows["tea"] = 12
        assert there.page() == [[10]]
        cluster.advance("5s")
        assert there.page() == [[12]]


def test_a_caller_that_waits_for_the_price_inherits_its_lag():
    shop, gate = Shop(source_lag=5), threading.Event()
    shop.during = lambda: gate.wait(60)
    shop.price.invalidate()
    with ThreadPoolExecutor(2) as pool:
        pool.submit(shop.price)
        eventually(lambda: shop.cache._flights.find("price"))
        pool.submit(shop.page)
        eventually(lambda: shop.cache._flights.find("price").wakers)
        gate.set()
    assert shop.cache.ttl("page") == 5


def test_a_row_that_the_replica_still_lacks_is_not_missing_for_long():
    shop = Shop(source_lag=5)

    def page():
        with suppress(KeyError):
            return shop.price()

    shop.rows.clear()
    shop.price.invalidate()
    assert (shop.cache.get_or_set("page", page, ttl="1h"), shop.cache.ttl("page")) == (None, 5)


def test_nothing_is_stored_that_shows_a_stale_price():
    shop = Shop(stale_ttl="1d")
    shop.price()
    shop.rows.clear()
    shop.clock.tick(61)
    assert shop.page() == shop.cache.writes("page")(lambda: [shop.box()])() == [[10]]
    shop.rows["tea"] = 12
    shop.clock.tick(1)
    assert (shop.page(), shop.cache.ttl("page")) == ([[12]], 60)


def test_a_refresh_in_the_background_refreshes_its_stale_parts():
    shop = Shop(stale_ttl="1d", refresh_ahead=0.8, background=True)
    page = shop.cache.cached(key="page", ttl=100, refresh_ahead=0.8, background=True)(lambda: [shop.price()])
    shop.price()
    shop.clock.tick(30)
    page()
    shop.rows["tea"] = 12
    shop.clock.tick(50)
    assert page() == [10]
    eventually(shop.cache._flights.background.is_idle)
    assert page.peek() == [12]


@pytest.mark.parametrize("loaded", [[], ["ada"], ["bob"]])
@pytest.mark.parametrize("tags", [(), ["users"]])
def test_a_saved_user_keeps_no_right_that_the_new_team_has_lost(loaded, tags):
    cache, granted, teams = Node(), {7: "read", 8: "refund"}, {"ada": 7, "bob": 7}

    @cache.cached(tags=["team:{team}"])
    def rights(team):
        return granted[team]

    @cache.cached(key="user:{name}")
    def user(name):
        return rights(teams[name])

    @cache.writes("user:{name}", tags=tags)
    def move(name, team):
        teams[name] = team
        return granted[team]

    list(map(user, loaded))
    move("ada", 8)
    granted[8] = "read"
    cache.invalidate_tags("team:8")
    assert user("ada") == "read"


@pytest.mark.parametrize("is_async", [False, True])
def test_a_writer_without_a_reader_stores_the_tags_that_it_has_learned(is_async):
    shop = Shop(tags=["tea"])

    async def save():
        return shop.box()

    writes = shop.cache.writes("order")
    trio.run(writes(save)) if is_async else writes(lambda: [shop.price()])()
    assert shop.cache["order"] == [10]
    shop.cache.invalidate_tags("tea")
    assert "order" not in shop.cache


def test_put_stores_nothing_if_no_former_result_tells_the_tags():
    shop = Shop(tags=["tea"])
    shop.page()
    shop.page.invalidate()
    assert (shop.page.put("by hand"), shop.page.peek()) == (None, MISSING)


SAVERS = {
    "writes": lambda cache: cache.writes("user:ada")(lambda right: right),
    "with tags": lambda cache: cache.writes("user:ada", tags=["users"])(lambda right: right),
    "put": lambda cache: cache.cached(key="user:ada")(lambda: None).put,
}


@pytest.mark.parametrize("saver", SAVERS)
def test_a_result_tells_a_writer_in_another_program_that_its_tags_were_learned(saver):
    with MemoryCluster(2) as cluster:
        site, admin = cluster
        save = SAVERS[saver](admin)
        site.get_or_set("user:ada", lambda: site.add_tags("team:7") or "read")
        cluster.advance("1s")
        assert admin["user:ada"] == "read"
        for _ in range(2):  # the second save finds no entry
            save("refund")  # a right of team 8
            admin.invalidate_tags("team:8")
            cluster.advance("1s")
            assert "user:ada" not in site


def test_keep_stale_does_not_hide_from_a_writer_that_tags_were_learned():
    with MemoryCluster(2) as cluster:
        site, admin = cluster
        user = site.cached(key="user:ada")(lambda: site.add_tags("team:7") or "read")
        user()
        user.invalidate(keep_stale=True)
        cluster.advance("1s")
        SAVERS["writes"](admin)("refund")
        assert "user:ada" not in admin


def test_a_writer_deletes_if_the_tags_to_copy_were_evicted():
    with MemoryCluster(2) as cluster:
        site, admin = cluster
        site.get_or_set("user:ada", "read", tags=["team:7"])
        cluster.advance("1s")
        admin.evict("user:ada")
        SAVERS["writes"](admin)("refund")
        admin.invalidate_tags("team:7")
        assert "user:ada" not in admin


def test_a_writer_knows_that_the_loader_of_a_namespace_adds_tags():
    cache = Node()
    users = cache.namespace("user", loader=lambda _: cache.add_tags("team:7") or "read")
    assert users["bob"] == "read"
    SAVERS["writes"](cache)("refund")
    cache.invalidate_tags("team:7")
    assert users["ada"] == "read"


def test_the_tags_that_a_writer_learns_do_not_pile_up():
    cache, sizes = Node(), set()
    cache.get_or_set("order", 0, tags=["orders"])
    save = cache.writes("order")(lambda item: cache.add_tags(f"item:{item}") or item)
    for item in range(10, 20):
        save(item)
        sizes.add(len(tag_versions_in(cache._reader.peek_entry("order"))))
    cache.invalidate_tags("item:18")
    assert (len(sizes), cache["order"]) == (1, 19)
    cache.invalidate_tags("orders")
    assert "order" not in cache


READERS = {
    "plain": lambda cache, load: cache.cached(key="user:{name}")(load),
    "refreshing": lambda cache, load: cache.cached(key="user:{name}", ttl=60, stale_ttl=60, refresh_ahead=0.8)(load),
    "key function": lambda cache, load: cache.cached(key=lambda name: f"user:{name}")(load),
}


@pytest.mark.thorough
@pytest.mark.parametrize("reader", [*READERS, "async", "batch"])
@pytest.mark.parametrize("saver", ["writes", "with tags"])
@pytest.mark.parametrize("calls_before", [0, 3])
def test_a_reader_with_learned_tags_loads_what_a_writer_in_another_program_has_saved(reader, saver, calls_before):
    with MemoryCluster(2) as cluster:
        (site, admin), runs = cluster, []

        def load(name):
            site.add_tags("team:7")
            runs.append(name)
            return "read"

        async def aload(name):
            site.add_tags("team:7")
            return load(name)

        if reader == "async":
            user = partial(trio.run, READERS["plain"](site, aload))
        elif reader == "batch":
            users = site.cached_many(key="user:{}")(lambda ids: site.add_tags("team:7") or {ids[0]: load(ids[0])})
            user = lambda name: users([name])[name]  # noqa: E731
        else:
            user = READERS[reader](site, load)
        list(map(user, ["bob"] * calls_before))
        SAVERS[saver](admin)("refund")
        admin.invalidate_tags("team:7")
        cluster.advance("2s")
        assert (user("ada"), user("ada"), runs.count("ada")) == ("read", "read", 1)


@pytest.mark.parametrize("reader", ["plain", "refreshing"])
def test_a_reader_takes_saved_values_until_a_run_has_learned_a_tag(reader):
    with MemoryCluster(2) as cluster:
        site, admin = cluster
        hidden = site.add_tags
        user = READERS[reader](site, lambda name: hidden("team:7") or "read")
        admin.writes("user:{name}")(lambda name: "refund")("ada")
        cluster.advance("1s")
        assert list(map(user, ["ada", "ada", "bob", "ada"])) == ["refund", "refund", "read", "read"]


def test_a_very_long_load_is_not_taken_for_a_saved_value():
    clock = FakeClock()
    cache = Node(clock=clock)
    report = cache.cached(key="report")(lambda: [cache.add_tags("sales"), clock.tick("30m")][0])
    report(), report(), report()
    assert report.cache_info().misses == 1


KEYS = {
    "prefix": lambda table: table + ":{row}",
    "suffix": lambda table: "row:{row}:" + table,
    "function": lambda table: lambda row: f"{table}:{row}",
}


@pytest.mark.parametrize("key", KEYS.values(), ids=KEYS)
def test_each_closure_learns_tags_for_its_own_keys(key, caplog):
    node = Node(listen=None)

    def reader(table, source):
        return node.cached(key=key(table), ignore=["source"])(lambda row: source(row))  # noqa: PLW0108 - one `def` for all tables

    reader("order", lambda _: node.add_tags("shop") or "an order")(1)
    orders, prices = reader("order", lambda _: "an order"), reader("price", lambda _: 10)
    prices.put(7, 2)
    assert (prices(2), caplog.text) == (7, "")
    orders.put("another", 2)
    assert (orders(2), "deletes its key" in caplog.text) == ("an order", True)


@pytest.mark.parametrize(
    "call",
    [
        lambda node: node.set("k", 1, tags=1),
        lambda node: trio.run(partial(node.aset, "k", 1, tags=1)),
        lambda node: node.namespace("space").set("k", 1, tags=1),
        lambda node: node.get_or_set("k", 1, tags=1),
        lambda node: node.cached(tags=1)(abs),
        lambda node: node.cached(tags=lambda _: 1)(abs)(1),
        lambda node: node.cached_many(key="k:{}", tags=1)(lambda ids: {}),
        lambda node: node.writes("k", tags=1)(abs),
        lambda node: node.invalidates(tags=1)(abs),
        lambda node: node.invalidate_tags(1),
        lambda node: node.add_tags(1),
    ],
)
def test_tags_that_are_no_list_raise_an_error_of_this_package(call):
    with pytest.raises(CrdtCacheError, match="tag"):
        call(Node(listen=None))
