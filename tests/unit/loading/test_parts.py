"""A result ends with the cached results that its run has used, and with the tags of the values that it has read."""

import asyncio
from collections import Counter
from itertools import islice

import pytest

from crdtcache import MISSING, Node
from crdtcache.testing import FakeClock


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    return Node(listen=None, ttl="1h", clock=clock, region="eu", max_value_bytes=2_000_000)


ENDINGS = {
    "invalidate": lambda cache, role: role.invalidate(42),
    "cache_clear": lambda cache, role: role.cache_clear(),
    "delete": lambda cache, role: cache.delete(role.key(42)),
    "set": lambda cache, role: cache.set(role.key(42), "guest"),
    "put": lambda cache, role: role.put("guest", 42),
    "refresh": lambda cache, role: role.refresh(42),
}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("is_warm", [False, True])
@pytest.mark.parametrize("options", [{}, {"key": "role:{user}"}, {"key": "role:{user}", "version": 2}], ids=str)
def test_whatever_ends_a_part_ends_all_results_above_it(cache, ending, is_warm, options):
    roles, runs = {42: "admin", 43: "admin"}, Counter()
    role = cache.cached(**options)(lambda user: roles[user])
    may_delete = cache.cached(key="may:{user}")(lambda user: role(user) == "admin")

    @cache.cached
    def menu(user):
        runs[user] += 1
        return ["delete"] * may_delete(user)

    if is_warm:
        role(42)
    assert menu(42) == menu(42) == menu(43) == ["delete"]
    roles[42] = "guest"
    ENDINGS[ending](cache, role)
    assert (menu(42), menu(42), menu(43)) == ([], [], ["delete"])
    assert runs == {42: 3 if ending == "set" else 2, 43: 2 if ending == "cache_clear" else 1}


@pytest.mark.parametrize("is_namespace", [False, True])
@pytest.mark.parametrize("is_warm", [False, True])
def test_the_value_of_a_loader_is_a_part(is_namespace, is_warm):
    rows = {42: "admin"}
    cache = Node(listen=None, loader=None if is_namespace else rows.get)
    roles = cache.namespace("role", loader=rows.get) if is_namespace else cache
    menu = cache.cached(key="menu:{user}")(lambda user: roles[user])
    if is_warm:
        assert roles[42] == "admin"
    assert menu(42) == menu.peek(42) == "admin"
    rows[42] = "guest"
    roles.delete(42)
    assert menu(42) == "guest"


def test_async_functions_batches_and_get_or_set(cache):
    rows = dict.fromkeys(range(50), 1)
    stock = cache.cached_many(key="stock:{}")(lambda ids: {each: rows[each] for each in ids})
    doubled = cache.cached_many(key="doubled:{}")(lambda ids: {each: 2 * row for each, row in stock(ids).items()})

    @cache.cached(key="total")
    async def total():
        return sum(doubled(list(rows)).values()) + await cache.aget_or_set("extra", lambda: rows[0])

    assert asyncio.run(total()) == cache["total"] == 101
    rows[7] = 2
    stock.invalidate([7])
    assert asyncio.run(total()) == cache["total"] == 103
    rows[0] = 11
    cache.delete("extra")
    assert asyncio.run(total()) == 113


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_part_that_no_run_has_stored_counts_too(cache, ending):
    roles = {42: "admin"}
    role = cache.cached(key="role:{user}", cache_if=lambda _: False)(lambda user: roles[user])
    menu = cache.cached(key="menu")(lambda: [role(42)])
    assert menu() == cache["menu"] == ["admin"]
    roles[42] = "guest"
    ENDINGS[ending](cache, role)
    assert menu() == ["guest"]


@pytest.mark.parametrize("regional", [False, True])
@pytest.mark.parametrize("ending", ["delete", "set", "namespace"])
def test_two_results_share_a_part_that_is_too_large_and_end_with_its_key(cache, ending, regional):
    rows = {"report": "x" * 3_000_000}
    runs = []
    report = cache.cached(key="report:all", regional=regional)(lambda: runs.append(1) or rows["report"])
    size = cache.cached(key="size", regional=regional)(lambda: len(report()))
    start = cache.cached(key="start", regional=regional)(lambda: report()[0])
    assert [size(), start(), size(), start(), len(runs)] == [3_000_000, "x", 3_000_000, "x", 2]
    assert "report:all" not in cache
    rows["report"] = "y"
    if ending == "namespace":
        cache.namespace("report").clear()
    else:
        cache.delete("report:all") if ending == "delete" else cache.set("report:all", "y")
    assert [size(), start()] == [1, "y"]


def test_the_key_of_a_part_that_was_not_stored_is_free_and_causes_no_event(cache):
    user = cache.cached(key="user:{n}", cache_if=bool)(lambda n: None)
    names = cache.cached(key="names")(lambda: [user(1), user(2), user(3)])
    with cache.watch("set", "deleted", prefix="user:") as events:
        names()
        assert [key for key in cache if key.startswith("user:")] == []
        cache.delete("user:1")
        assert cache.add("user:2", "Ada")
        [event] = islice(events, 1)
    assert (event.kind, event.key, event.value, event.old) == ("set", "user:2", "Ada", MISSING)
    assert cache.incr("user:3") == 1


@pytest.mark.parametrize("ending", ["invalidate", "cache_clear", "delete"])
def test_a_part_that_is_invalidated_during_its_run_keeps_the_result_out(cache, ending):
    @cache.cached(key="role:{user}")
    def role(user):
        ENDINGS[ending](cache, role)
        return "admin"

    assert cache.cached(key="menu")(lambda: [role(42)])() == ["admin"]
    assert "menu" not in cache


@pytest.mark.parametrize(
    "read",
    [
        Node.get,
        Node.__getitem__,
        Node.__contains__,
        Node.peek,
        Node.fetch,
        lambda cache, key: cache.get_many([key]),
        lambda cache, _: cache.namespace("logo").get("7"),
    ],
)
def test_a_lookup_passes_the_tags_of_its_value_on(cache, read):
    cache.set("logo:7", "withdrawn.png", tags=["team:7"])
    assert cache.cached(key="header")(lambda: read(cache, "logo:7"))() == cache["header"]
    cache.invalidate_tags("team:7")
    assert "header" not in cache


def test_a_function_that_saves_may_read_cached_results(cache):
    user = cache.cached(key="user:{user_id}")(lambda user_id: {"name": "Ada"})
    rename = cache.writes("user:{user_id}")(lambda user_id, name: user(user_id) | {"name": name})
    user(1)
    rename(1, "Eve")
    assert user(1) == {"name": "Eve"}


@pytest.mark.parametrize("is_invalidated", [False, True])
def test_a_result_whose_part_has_only_expired_is_still_a_fallback(cache, clock, is_invalidated):
    rates = [1.1]

    @cache.cached(key="rate", ttl=60)
    def rate():
        if not rates:
            raise ConnectionError
        return rates.pop()

    middle = cache.cached(key="middle")(lambda: [rate()])
    price = cache.cached(key="price", ttl=60, stale_ttl=600)(lambda: middle()[0])
    price()
    clock.tick(61)
    if is_invalidated:
        rate.invalidate()
        clock.tick(300)
        cache.check_expiry()
        with pytest.raises(ConnectionError):
            price()
    else:
        assert price() == 1.1


def test_beyond_the_limit_of_parts_a_result_is_not_stored(cache, monkeypatch):
    monkeypatch.setattr("crdtcache.loading.misses.parts.MOST_RESULTS", 10)

    @cache.cached(key="square:{n}")
    def square(n):
        return n * n

    total = cache.cached(key="total:{n}")(lambda n: sum(map(square, range(n))))
    fibonacci = cache.cached(key="fibonacci:{n}")(lambda n: n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2))
    assert (total(10), total(11), fibonacci(30)) == (285, 385, 832_040)
    assert ["total:10" in cache, "total:11" in cache, "fibonacci:30" in cache] == [True, False, False]


@pytest.mark.parametrize("is_mutual", [False, True])
def test_a_recursion_beyond_the_limit_runs_once_for_each_key_and_outlives_no_part(cache, monkeypatch, is_mutual):
    monkeypatch.setattr("crdtcache.loading.misses.parts.MOST_RESULTS", 10)
    rows = {"first": 1}
    runs = Counter()

    @cache.cached(key="paths:{n}")
    def paths(n):
        runs[n] += 1
        assert runs[n] == 1
        inner = detour if is_mutual else paths
        return [n * rows["first"]] if n < 2 else [inner(n - 1).pop() + inner(n - 2).pop()]

    @cache.cached(key="detour:{n}")
    def detour(n):
        return paths(n)

    assert paths(30) == [832_040]
    rows["first"] = 2
    runs.clear()
    cache.delete("paths:1")
    assert paths(30) == [1_664_080]


def test_a_part_that_was_not_stored_says_nothing_of_the_tags_that_its_function_adds(cache):
    def fail(_user):
        raise ConnectionError

    def menu():
        with pytest.raises(ConnectionError):
            role(42)

    role = cache.cached(key="role:{_user}")(fail)
    cache.cached(key="menu")(menu)()
    role.put("admin", 42)
    cache.invalidate_tags("roles")
    with pytest.raises(ConnectionError):
        role(42)


def test_a_part_that_was_not_stored_begins_no_source_lag(cache):
    rows = {1: None}
    user = cache.cached(key="user:{n}", ttl=600, source_lag=30, cache_if=bool)(lambda n: rows[n])
    cache.cached(key="names")(lambda: [user(1)])()
    rows[1] = "Ada"
    assert user(1) == "Ada"
    assert cache.ttl("user:1") > 500
