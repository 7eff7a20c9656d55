"""A cached page lasts only as long as the cached results that its request has read, and leaves them single flight."""

import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress

import flask
import httpx
import pytest
from fastapi import Depends, FastAPI
from fastapi.concurrency import run_in_threadpool
from fastapi.testclient import TestClient
from flask_caching import Cache

from crdtcache import ConfigError, Node
from crdtcache.contrib.responses import cached_response, cached_view
from crdtcache.contrib.sessions import Sessions
from crdtcache.core.partitions import Cuts
from crdtcache.loading.functions import shown_results
from crdtcache.testing import FakeClock, LocalCluster
from tests.system.followers.support import address_of, following, led
from tests.system.frameworks.test_responses import HIT, MISS, api_with, flask_app, in_both, site_with, statuses
from tests.waiting import eventually


def after_hook(read, cache, **options):
    """A site whose page shows what `before_request` has read."""
    app = flask_app(cached_view(cache, **{"ttl": 60, **options})(lambda: flask.g.found))
    app.before_request(lambda: setattr(flask.g, "found", read()))
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://site.test")


def after_dependency(read, cache, **options):
    """An API whose page shows what a dependency has read in another thread."""
    app = FastAPI()
    found = []

    @app.get("/", dependencies=[Depends(lambda: found.append(read()))])
    @cached_response(cache, **{"ttl": 60, **options})
    async def page():
        return found[-1]

    return TestClient(app)


anywhere = pytest.mark.parametrize("serve", [api_with, site_with, after_hook, after_dependency])
inside_and_before = pytest.mark.parametrize("serve", [site_with, after_hook])


def shown(web):
    answer = web.get("/")
    return answer.json()[0], answer.headers["cache-status"]


class Shop:
    """One host. Its function `price` reads `database`."""

    def __init__(self, cache, database, key="price:{item}", **options):
        self.cache = cache
        self.database = database
        self.price = cache.cached(key=key, **{"ttl": "1h", **options})(lambda item: database[item])

    def read(self):
        return [self.price("tea")]


CHANGES = {
    "invalidate": lambda shop: shop.price.invalidate("tea"),
    "keep_stale": lambda shop: shop.price.invalidate("tea", keep_stale=True),
    "invalidates": lambda shop: shop.cache.invalidates(shop.price)(lambda item: None)("tea"),
    "writes": lambda shop: shop.cache.writes("price:{item}")(lambda item: shop.database[item])("tea"),
    "put": lambda shop: shop.price.put(shop.database["tea"], "tea"),
    "refresh": lambda shop: shop.price.refresh("tea"),
    "tag": lambda shop: shop.cache.invalidate_tags("prices"),
    "cache_clear": lambda shop: shop.price.cache_clear(),
}


@pytest.mark.sampled
@anywhere
@pytest.mark.parametrize("regional", [False, True])
def test_each_change_of_a_result_ends_its_page_in_another_region(serve, regional):
    database = {"tea": 0}
    with LocalCluster(2, regions=["eu", "us"]) as cluster:
        eu, us = (Shop(node, database, tags=["prices"], regional=regional) for node in cluster)
        web = serve(eu.read, eu.cache, regional=regional)
        for name, change in CHANGES.items():
            if regional and name == "refresh":
                continue  # it replaces only the result of its own region
            eu.price.invalidate("tea")  # the result that the other region replaces is then one of this region
            statuses(web)
            assert shown(web) == (database["tea"], HIT), name
            assert cluster.converged()
            database["tea"] += 1
            change(us)
            assert cluster.converged()
            assert shown(web) == (database["tea"], MISS), name


@anywhere
@pytest.mark.parametrize("is_warm", [False, True])
@pytest.mark.parametrize("kind", ["template", "arguments", "function", "long", "batch", "get_or_set"])
def test_each_kind_of_result_ends_its_page(serve, kind, is_warm):
    cache = Node()
    database = {"tea": 1}
    if kind == "batch":
        prices = cache.cached_many(key="price:{}")(lambda items: dict.fromkeys(items, database["tea"]))
        read, invalidate = lambda: [prices(range(40))[39]], lambda: prices.invalidate(39)
    elif kind == "get_or_set":
        read, invalidate = lambda: [cache.get_or_set("tea", lambda: database["tea"])], lambda: cache.delete("tea")
    else:
        keys = {"template": "price:{item}", "arguments": None, "function": lambda item: (item, b"bytes")}
        shop = Shop(cache, database, keys.get(kind, "p" * 5_000 + "{item}"))
        read, invalidate = shop.read, lambda: shop.price.invalidate("tea")
    for _ in range(2 * is_warm):
        read()
    web = serve(read, cache)
    assert [shown(web), shown(web)] == [(1, MISS), (1, HIT)]
    database["tea"] = 2
    invalidate()
    assert [shown(web), shown(web)] == [(2, MISS), (2, HIT)]


def test_the_result_of_an_async_dependency_ends_its_page():
    cache = Node()
    app = FastAPI()
    roles = ["admin"]
    found = []

    @cache.cached(key="role")
    async def role():
        return roles[-1]

    async def authenticate():
        found.append(await role())

    app.get("/", dependencies=[Depends(authenticate)])(cached_response(cache)(lambda: found[-1:]))
    web = TestClient(app)
    web.get("/?warm")
    assert [shown(web), shown(web)] == [("admin", MISS), ("admin", HIT)]
    roles.append("guest")
    role.invalidate()
    assert shown(web) == ("guest", MISS)


@inside_and_before
@pytest.mark.parametrize("options", [{}, {"stale_ttl": "1h"}, {"refresh_ahead": 0.5, "ttl": 20, "background": False}])
def test_a_page_lasts_no_longer_than_the_ttl_of_its_result(serve, options):
    clock = FakeClock()
    shop = Shop(Node(clock=clock), {"tea": 1}, **{"ttl": 10, **options})
    shop.read()
    clock.tick(5)
    web = serve(shop.read, shop.cache, stale_ttl="1h")
    web.get("/")
    shop.database["tea"] = 2
    clock.tick(4)
    assert shown(web) == (1, HIT)
    clock.tick(shop.price.rule.ttl - 4)
    assert shown(web) == (2, MISS)


def test_a_result_that_expires_in_the_stale_time_of_a_page_changes_neither_its_ttl_nor_its_fallback():
    clock = FakeClock()
    shop = Shop(Node(clock=clock), {"tea": 1}, ttl="30m")
    divisors = [1]
    web = site_with(lambda: [shop.read()[0] // divisors[-1]], shop.cache, stale_ttl="1h", stale_on=ZeroDivisionError)
    assert statuses(web) == [MISS, HIT]
    clock.tick(61)
    assert statuses(web) == [MISS, HIT]
    clock.tick(61)
    divisors.append(0)
    assert shown(web) == (1, "crdtcache; fwd=stale")
    shop.price.put(5, "tea")  # a number in a tag would mean keep_stale
    with pytest.raises(ZeroDivisionError):
        web.get("/")


@pytest.mark.parametrize("session_s", [1_800, 3_500, 7_200])
def test_a_page_of_a_user_is_a_fallback_even_if_the_session_is_shorter_than_its_stale_time(session_s):
    cache = Node(clock=(clock := FakeClock()))
    shop = Shop(cache, {"tea": 1}, ttl=60, stale_ttl="1h")
    sessions = Sessions(cache, ttl=session_s)
    token = sessions.log_in(7)
    divisors = [1]

    def read():
        sessions.get(token)
        return [shop.price("tea") // divisors[-1]]

    web = site_with(read, cache, stale_ttl="1h", stale_on=ZeroDivisionError)
    assert statuses(web) == [MISS, HIT]
    clock.tick(59)
    assert shown(web) == (1, HIT)
    divisors.append(0)
    for seconds in (2, 1_500):
        clock.tick(seconds)
        assert shown(web) == (1, "crdtcache; fwd=stale")
    clock.tick(min(session_s * 1.04, 3_660) - 1_560)
    with pytest.raises(ZeroDivisionError):
        web.get("/")


@inside_and_before
@pytest.mark.parametrize("is_reloaded", [False, True])
def test_a_change_between_the_read_and_the_end_of_the_route_counts(serve, is_reloaded):
    shop = Shop(Node(), {"tea": 1})

    def read():
        found = shop.read()
        if found == [1]:
            shop.database["tea"] = 2
            shop.price.invalidate("tea")
            if is_reloaded:
                shop.read()
        return found

    shop.read()
    web = serve(read, shop.cache)
    assert [shown(web) for _ in range(3)] == [(1, MISS), (2, MISS), (2, HIT)]


@anywhere
@pytest.mark.parametrize("change", CHANGES)
def test_a_page_is_not_tied_to_the_result_that_another_request_has_stored_meanwhile(serve, change):
    shop = Shop(Node(), {"tea": 1}, tags=["prices"])

    def other_request():
        shop.database["tea"] = 2
        CHANGES[change](shop)
        eventually(lambda: shop.read() == [2])

    def read():
        found = shop.read()
        if found == [1]:
            other = threading.Thread(target=contextvars.Context().run, args=(other_request,))
            other.start()
            other.join()
        return found

    shop.read()
    web = serve(read, shop.cache)
    assert [shown(web) for _ in range(3)] == [(1, MISS), (2, MISS), (2, HIT)]


@inside_and_before
@pytest.mark.parametrize("database", [{"tea": 0}, {}], ids=["refused", "failed"])
def test_a_page_with_a_result_that_is_not_stored_is_not_stored_and_says_so(serve, database, caplog):
    shop = Shop(Node(), database, cache_if=bool)

    def read():
        with suppress(KeyError):
            return shop.read()
        return [0]

    web = serve(read, shop.cache)
    assert set(statuses(web, 20)) == {MISS}
    assert caplog.text.count(f"that of {shop.price.rule.name} is usually stale or not stored") == 1


@anywhere
def test_a_page_follows_a_flag_and_its_absence(serve):
    cache = Node()
    web = serve(lambda: [cache.get("flag", "unset")], cache)
    for expected in "unset", "on", "off", "unset":
        cache.delete("flag") if expected == "unset" else cache.set("flag", expected)
        assert [shown(web), shown(web)] == [(expected, MISS), (expected, HIT)]


@inside_and_before
def test_a_throttle_ends_no_page(serve):
    cache = Node()

    def throttle():
        cache.set("seen", [*cache.get("seen", []), 1])
        cache.incr("requests")
        return [min(1, cache.get("requests"))]

    assert statuses(serve(throttle, cache)) == [MISS, HIT]


@inside_and_before
def test_a_page_with_too_many_results_is_not_stored(serve, monkeypatch):
    monkeypatch.setattr(shown_results, "MOST_READS", 2)
    monkeypatch.setattr("crdtcache.loading.runs.MOST_READS", 2)
    shop = Shop(Node(), dict.fromkeys("abc", 1))
    assert statuses(serve(lambda: [shop.price(item) for item in "abc"], shop.cache)) == [MISS, MISS]


@inside_and_before
def test_a_page_ends_with_the_parts_of_its_results(serve):
    shop = Shop(Node(), {"tea": 1}, tags=["prices"])
    offer = shop.cache.cached(key="offer")(lambda: shop.read())  # noqa: PLW0108
    web = serve(lambda: offer(), shop.cache)  # noqa: PLW0108
    web.get("/")
    shop.database["tea"] = 2
    shop.price.invalidate("tea")
    assert [shown(web), shown(web)] == [(2, MISS), (2, HIT)]
    shop.cache.invalidate_tags("prices")
    assert shown(web) == (2, MISS)


@inside_and_before
def test_a_saved_value_does_not_hide_the_tags_of_its_function_from_a_page(serve):
    cache = Node()
    names = ["old"]

    @cache.cached(key="user")
    def user():
        cache.add_tags("team")
        return names[-1:]

    user.put(["old"])
    web = serve(lambda: user(), cache)  # noqa: PLW0108
    web.get("/")
    names.append("new")
    cache.invalidate_tags("team")
    assert shown(web) == ("new", MISS)


@inside_and_before
def test_a_page_with_a_regional_result_must_be_regional(serve, caplog):
    shop = Shop(Node(), {"tea": 1}, regional=True)
    assert statuses(serve(shop.read, shop.cache)) == [MISS, MISS]
    assert "needs regional=True as well" in caplog.text


def begin_a_partition(monkeypatch):
    monkeypatch.setattr("crdtcache.cache.partition_ttl.PartitionTtl._cuts", lambda _: Cuts(("us-1",), ()))


@inside_and_before
def test_in_a_partition_a_page_hits_for_as_long_as_its_result_does(serve, monkeypatch):
    shop = Shop(Node(clock=(clock := FakeClock())), {"tea": 1}, partition_ttl=5)
    shop.read()
    clock.tick(3)
    web = serve(shop.read, shop.cache, stale_ttl="1h")
    web.get("/")
    begin_a_partition(monkeypatch)
    shop.database["tea"] = 2
    clock.tick(1)
    assert shown(web) == (1, HIT)
    clock.tick(1)
    assert shown(web) == (2, MISS)
    web.get("/")
    clock.tick(4)
    assert shown(web) == (2, HIT)


@inside_and_before
def test_in_a_partition_a_page_hits_again_after_its_result_was_reloaded_unchanged(serve, monkeypatch):
    shop = Shop(Node(clock=(clock := FakeClock())), {"tea": 1}, partition_ttl=5)
    web = serve(shop.read, shop.cache)
    assert statuses(web) == [MISS, HIT]
    clock.tick(6)
    begin_a_partition(monkeypatch)
    statuses(web)
    assert statuses(web) == [HIT, HIT]


def test_the_stale_time_of_a_page_does_not_extend_the_partition_ttl_of_its_result(monkeypatch):
    options = {"stale_ttl": "1h", "stale_on": KeyError}
    shop = Shop(Node(clock=(clock := FakeClock())), {"tea": 1}, ttl=10, partition_ttl=5, **options)
    web = site_with(shop.read, shop.cache, **options)
    assert statuses(web) == [MISS, HIT]
    begin_a_partition(monkeypatch)
    shop.database.clear()
    clock.tick(61)
    with pytest.raises(KeyError):
        web.get("/")


@pytest.mark.parametrize("stale_ttl", [0, "1h"])
def test_a_page_outlasts_an_outage_only_if_its_result_does(stale_ttl):
    options = {"stale_on": (KeyError, ZeroDivisionError)}
    shop = Shop(Node(clock=(clock := FakeClock())), {"tea": 1}, ttl=10, stale_ttl=stale_ttl, **options)
    divisors = [1]
    web = site_with(lambda: [1 // divisors[-1] * shop.price("tea")], shop.cache, stale_ttl="1h", **options)
    assert statuses(web) == [MISS, HIT]
    shop.database.clear()
    clock.tick(11)
    if stale_ttl:
        assert shown(web) == (1, MISS)  # from the stale result
        clock.tick(1)
    divisors.append(0)
    with nullcontext() if stale_ttl else pytest.raises(ZeroDivisionError):
        assert shown(web) == (1, "crdtcache; fwd=stale")


@anywhere
def test_in_an_outage_an_unchanged_page_is_rendered_once_a_second(serve):
    shop = Shop(Node(clock=(clock := FakeClock())), {"tea": 1}, ttl=10, stale_ttl="1h", stale_on=KeyError)
    own_rows = [0]
    web = serve(lambda: [shop.price("tea") + own_rows[-1]], shop.cache, stale_ttl="1h")
    assert statuses(web) == [MISS, HIT]
    shop.database.clear()
    clock.tick(11)
    assert [shown(web), shown(web)] == [(1, MISS), (1, HIT)]
    own_rows.append(5)
    clock.tick(1)
    assert [shown(web), shown(web)] == [(6, MISS)] * 2
    own_rows.pop()
    assert [shown(web), shown(web)] == [(1, MISS), (1, HIT)]
    shop.database["tea"] = 2
    shop.price.invalidate("tea")
    assert shown(web) == (2, MISS)


@pytest.mark.parametrize("key", ["price:{item}", None])
@pytest.mark.parametrize(("price", "refuses", "is_kept"), [(1, False, True), (2, False, False), (1, True, False)])
def test_a_page_stays_a_fallback_if_a_refresh_confirms_its_result(price, refuses, is_kept, key):
    shop = Shop(Node(clock=(clock := FakeClock())), {"tea": 1}, key, ttl=10, stale_ttl="1h")
    routes = [shop.read]
    web = site_with(lambda: routes[-1](), shop.cache, stale_ttl="1h", stale_on=ZeroDivisionError)  # noqa: PLW0108
    assert statuses(web) == [MISS, HIT]
    shop.database["tea"] = price
    clock.tick(11)
    shop.read()
    if refuses:
        routes.append(lambda: ("no", 403))
        assert web.get("/").status_code == 403
    routes.append(lambda: 1 / 0)
    with nullcontext() if is_kept else pytest.raises(ZeroDivisionError):
        assert shown(web) == (1, "crdtcache; fwd=stale")


def heal_a_partition(monkeypatch):
    """All values so far count as made in a partition."""
    healed = Cuts((), ((0, int(time.time() * 1_000) + 2),))
    monkeypatch.setattr("crdtcache.cache.partition_ttl.PartitionTtl._cuts", lambda _: healed)
    time.sleep(0.01)


def test_a_page_from_a_partition_is_replaced_after_the_heal(monkeypatch):
    shop = Shop(Node(), {"tea": 1}, partition_ttl=30)
    web = site_with(shop.read, shop.cache)
    assert statuses(web) == [MISS, HIT]
    heal_a_partition(monkeypatch)
    assert [*statuses(web), *statuses(web)] == [MISS, MISS, HIT, HIT]


def test_a_later_page_expires_with_a_result_from_a_partition(monkeypatch):
    shop = Shop(Node(), {"tea": 1}, partition_ttl=30)
    shop.read()
    heal_a_partition(monkeypatch)
    assert statuses(site_with(shop.read, shop.cache)) == [MISS, HIT]
    [page] = [key for key in shop.cache if str(key).startswith("response:")]
    assert shop.cache.ttl(page) <= 30


def test_the_hits_of_a_hook_stay_in_c():
    shop = Shop(Node(), {"tea": 1})
    if shop.price._loader.native is None:
        pytest.skip("needs the extension")
    shop.read()
    assert statuses(after_hook(shop.read, shop.cache), 3) == [MISS, HIT, HIT]
    assert shop.price._loader.native.hits == 3


@pytest.mark.parametrize("decorator", [cached_view, cached_response])
@pytest.mark.parametrize("changes", ["invalidates", "writes"])
def test_a_route_is_refused_as_a_key(decorator, changes):
    cache = Node()
    show = decorator(cache)(lambda item: item)
    with pytest.raises(ConfigError, match=r"invalidates\(tags="):
        getattr(cache, changes)(show)(lambda item: None)


@in_both
def test_a_function_below_two_pages_on_two_hosts_runs_once(serve):
    runs = []
    may_end = threading.Event()

    def host(cache, page):
        @cache.cached(key="token")
        def token():
            runs.append(page)
            assert may_end.wait(60)
            return ["token"]

        web = serve(lambda: token(), cache)  # noqa: PLW0108
        return lambda: web.get(f"/?page={page}").json(), token

    with LocalCluster(2) as cluster, ThreadPoolExecutor(2) as pool:
        (first, _), (second, token) = map(host, cluster, (1, 2), strict=False)
        answers = [pool.submit(first)]
        eventually(lambda: runs)
        assert cluster.converged()
        answers.append(pool.submit(second))
        eventually(lambda: token._loader.misses)
        assert cluster.converged()
        may_end.set()
        assert [answer.result() for answer in answers] == [["token"]] * 2
    assert runs == [1]


@pytest.mark.sampled
@anywhere
@pytest.mark.parametrize("key", ["price:{item}", None])
def test_a_worker_ends_its_page_when_another_changes_a_result(serve, key):
    database = {"tea": 0}
    with led() as (replica, follower), following(address_of(replica)) as neighbour:
        ours, theirs = (Shop(node, database, key, tags=["prices"]) for node in (follower, neighbour))
        web = serve(ours.read, follower)
        for name in "invalidate", "refresh", "tag":
            eventually(lambda: shown(web) == (database["tea"], HIT))
            stored = follower.version(ours.price.key("tea"))
            eventually(lambda stored=stored: neighbour.version(theirs.price.key("tea")) == stored)
            database["tea"] += 1
            CHANGES[name](theirs)
            eventually(lambda: ours.price.peek("tea") != database["tea"] - 1)
            assert shown(web)[0] == database["tea"], name


def after_middleware(read, cache, **options):
    """An API whose page shows what its middleware has read."""
    found = []
    web = api_with(lambda: found[-1], cache, **options)

    @web.app.middleware("http")
    async def load(request, call_next):
        found.append(await run_in_threadpool(read))
        return await call_next(request)

    return web


def after_hook_with_added_tags(read, cache, tags):
    app = flask_app(cached_view(cache)(lambda: cache.add_tags(*tags) or flask.g.found))
    app.before_request(lambda: setattr(flask.g, "found", read()))
    return httpx.Client(transport=httpx.WSGITransport(app), base_url="http://site.test")


@pytest.mark.parametrize("serve", [after_hook, after_dependency, after_middleware, after_hook_with_added_tags])
@pytest.mark.parametrize("writer", [0, 1])
def test_the_tags_of_a_page_count_from_the_start_of_its_request(serve, writer):
    names = ["old"]

    def read_and_get_overtaken():
        found = names[-1:]
        if found == ["old"]:
            names.append("new")
            cluster[writer].invalidate_tags("name")
            assert cluster.converged()
        return found

    with LocalCluster(2) as cluster:
        cluster.clock.tick(5)
        web = serve(read_and_get_overtaken, cluster[0], tags=["name"])
        assert web.get("/").json() == ["old"]
        cluster.clock.tick(1)  # `add_tags` distrusts a tag that another host has just changed
        assert web.get("/").json() == ["new"]
        assert statuses(web) == [HIT, HIT]


@pytest.mark.parametrize("serve", [after_hook, site_with])
@pytest.mark.parametrize("way", ["add", "memoize", "memoize all"])
def test_a_page_ends_with_the_value_that_its_own_request_has_filled(serve, way):
    node, flags = Node(listen=None), ["on"]
    config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": {"node": node}}
    app = flask.Flask(__name__)
    cache = Cache(app, config=config)

    def by_add():
        if (found := cache.get("flag")) is None:
            cache.add("flag", found := flags[-1:])
        return found

    @cache.memoize(600)
    def memoized(name):
        return flags[-1:]

    def read():
        with app.app_context():
            return by_add() if way == "add" else memoized("flag")

    web = serve(read, node)
    for flag in "off", "on":
        assert statuses(web) == [MISS, HIT]
        assert web.get("/").json() == flags[-1:]
        flags.append(flag)
        cache.delete("flag")
        cache.delete_memoized(memoized, *["flag"] * (way == "memoize"))
    assert web.get("/").json() == ["on"]


def test_a_page_does_not_keep_a_value_whose_fill_a_delete_has_beaten():
    node, flags = Node(listen=None), ["on"]

    def read():
        if (found := node.get("flag")) is None:
            found = flags[-1:]
            if found == ["on"]:
                flags.append("off")
                contextvars.Context().run(node.delete, "flag")
            node.set("flag", found)
        return found

    web = site_with(read, node)
    assert [web.get("/").json() for _ in range(2)] == [["on"], ["off"]]
    assert statuses(web) == [HIT, HIT]
