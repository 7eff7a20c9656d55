"""A result ends with the cached results that its run has used, and with the tags of the values that it has read."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from itertools import islice

import pytest

from crdtcache import MISSING, Node
from crdtcache.testing import FakeClock
from crdtcache.values.tag_envelope import tag_versions_in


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
    assert runs == {42: 2, 43: 2 if ending == "cache_clear" else 1}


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


@pytest.mark.parametrize("store", ["set", "add"])
def test_an_increment_of_a_part_invalidates_the_result_before_the_replica_has_it(cache, store):
    getattr(cache, store)("stock", 200)
    page = cache.cached(key="page")(lambda: f"{cache.get('stock')} left")
    assert page() == cache.get("page") == "200 left"
    assert cache.wait_replicated(to="all").ok
    with cache.upstream._assembly.state.lock if hasattr(cache, "upstream") else nullcontext():
        assert cache.incr("stock", 5) == 205
        assert cache.get("page") is None
    assert page() == "205 left"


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


def test_beyond_the_limit_of_lookups_a_result_is_not_stored(cache, monkeypatch):
    monkeypatch.setattr("crdtcache.loading.runs.MOST_READS", 10)
    square = cache.cached(key="square:{n}")(lambda n: n * n)
    total = cache.cached(key="total:{n}")(lambda n: sum(map(square, range(n))))
    assert (total(10), total(11)) == (285, 385)
    assert ["total:10" in cache, "total:11" in cache] == [True, False]


def test_a_recursion_runs_once_for_each_key_and_outlives_no_part(cache):
    rows, runs = {"first": 1}, Counter()

    @cache.cached(key="paths:{n}")
    def paths(n):
        runs[n] += 1
        return n * rows["first"] if n < 2 else paths(n - 1) + paths(n - 2)

    assert paths(30) == cache["paths:30"] == 832_040
    assert set(runs.values()) == {1}
    rows["first"] = 2
    cache.delete("paths:1")
    assert "paths:30" not in list(cache)
    assert paths(30) == 1_664_080


LOOKUPS = {
    "get": Node.get,
    "in": Node.__contains__,
    "peek": Node.peek,
    "fetch": Node.fetch,
    "get_many": lambda cache, key: cache.get_many([key]),
    "namespace": lambda cache, _: cache.namespace("flag").get("sale"),
}


@pytest.mark.parametrize("read", LOOKUPS.values(), ids=LOOKUPS)
def test_a_plain_value_and_its_absence_are_parts(cache, read):
    runs = []
    banner = cache.cached(key="banner")(lambda: runs.append(1) or [read(cache, "flag:sale")])
    for number, value in enumerate([None, "on", "off", None], 1):
        cache.delete("flag:sale") if value is None else cache.set("flag:sale", value)
        assert banner() == banner() == [read(cache, "flag:sale")]
        assert len(runs) == number


def test_a_key_that_the_run_also_writes_passes_on_only_its_tags(cache, clock):
    @cache.cached(key="header")
    def header():
        clock.tick("20ms")  # so the tag is created well after the run began
        if cache.get("logo") is None:
            cache.set("logo", "otter.png", tags=["team"])
        cache.incr("renders")
        return cache.get("renders")

    header()
    cache.incr("renders")
    assert header() == 1
    cache.invalidate_tags("team")
    assert header() == 3


@pytest.mark.parametrize("write", [Node.set, lambda cache, key, value: cache.set_many({key: value})])
def test_the_key_of_a_throttle_ends_the_result_by_an_invalidation_but_by_no_set(cache, clock, write):
    runs = []

    @cache.cached(key="header")
    def header():
        runs.append(None)
        write(cache, "logo", cache.get("logo", 0) + 1)

    header()
    header.refresh()  # which finds the key, and replaces its value
    cache.delete("logo")
    header.refresh()
    del runs[1:]
    cache.set("logo", 7, ttl=1)
    clock.tick("10m")
    cache.check_expiry()
    header()
    assert len(runs) == 1
    cache.invalidates("logo")(lambda: None)()
    cache.set("logo", 8)
    clock.tick("10m")
    header()
    assert len(runs) == 2


def test_a_run_that_sets_and_removes_a_missing_key_is_stored(cache):
    release = cache.invalidates("busy")(lambda: None)

    @cache.cached(key="report")
    def report():
        cache.set("busy", cache.get("busy", True))
        release()

    report()
    release()
    assert report.peek() is None


def test_a_value_that_setdefault_has_found_is_a_part(cache):
    theme = cache.cached(key="style")(lambda: cache.setdefault("theme", "light"))
    cache["theme"] = "dark"
    assert theme() == theme.peek() == "dark"
    cache["theme"] = "blue"
    assert theme() == "blue"


def test_a_lookup_in_another_node_keeps_the_result_out(cache, caplog):
    other = Node(listen=None)
    assert cache.cached(key="banner")(lambda: other.get("flag", "unset"))() == "unset"
    assert "banner" not in cache
    assert "another node" in caplog.text


def test_a_job_of_a_thread_pool_belongs_to_the_run_that_has_submitted_it(cache):
    with ThreadPoolExecutor(1) as pool:
        banner = cache.cached(key="banner")(lambda: pool.submit(cache.get, "flag").result())
        banner()
        pool.submit(cache.get, "other").result()
    cache["other"] = 1
    assert "banner" in cache
    cache["flag"] = "on"
    assert "banner" not in cache


def test_a_greenlet_belongs_to_the_run_that_has_spawned_it(cache):
    gevent = pytest.importorskip("gevent")
    banner = cache.cached(key="banner")(lambda: gevent.spawn(cache.get, "flag").get())
    assert banner() is cache["banner"] is None
    cache["flag"] = "on"
    assert banner() == "on"


class Menu:
    """A home page shows a menu of `count` rows. All TTLs are an hour."""

    def __init__(self, cache, count):
        self.dishes, self.runs = dict.fromkeys(range(count), 1), Counter()
        self.row = cache.cached(key="row:{number}")(lambda number: self.dishes[number])
        self.menu = cache.cached(key="menu")(lambda: self.runs.update(["menu"]) or sum(map(self.row, self.dishes)))
        self.home = cache.cached(key="home:{user}")(lambda user: self.runs.update(["home"]) or self.menu())


@pytest.mark.parametrize("count", [1, 20])
@pytest.mark.parametrize("ending", ["invalidate", "cache_clear", "delete", "put"])
@pytest.mark.parametrize("is_reloaded", [False, True])
def test_a_part_that_expires_ends_nothing_but_its_later_removal_does(cache, clock, count, ending, is_reloaded):
    site = Menu(cache, count)
    site.dishes[42] = 1
    site.menu()
    clock.tick("50m")
    site.home(1)
    clock.tick("20m")
    cache.check_expiry()
    if is_reloaded:
        site.row(42)
    assert (site.home(1), site.runs["home"], "home:1" in list(cache)) == (count + 1, 1, True)
    site.dishes[42] = 2
    ENDINGS[ending](cache, site.row)
    clock.tick("10m")
    cache.check_expiry()
    assert site.home.peek(1) is MISSING


@pytest.mark.parametrize("count", [1, 20])
def test_an_invalidation_counts_even_if_the_part_is_loaded_again_with_an_equal_value(cache, clock, count):
    site = Menu(cache, count)
    site.home(1)
    site.home(1)
    clock.tick(5)
    site.row.invalidate(0)
    site.row(0)
    assert site.home.peek(1) is MISSING


@pytest.mark.parametrize("count", [0, 20])
def test_a_result_does_not_outlive_the_new_parts_of_a_part_that_is_loaded_with_an_equal_value(cache, clock, count):
    owners, roles = {7: "ada"}, {"ada": "admin", "bob": "admin", **dict.fromkeys(range(count))}
    role = cache.cached(key="role:{user}")(lambda user: roles[user])
    may = cache.cached(key="may:{doc}")(lambda doc: [*map(role, range(count)), role(owners[doc])][-1] == "admin")
    page = cache.cached(key="page:{doc}")(lambda doc: may(doc))  # noqa: PLW0108
    assert page(7)
    clock.tick(5)
    owners[7] = "bob"
    cache.delete("may:7")
    assert may(7)
    roles["bob"] = "guest"
    role.invalidate("bob")
    assert not page(7)


def test_a_result_outlasts_the_reload_of_a_part_with_many_parts(cache, clock):
    site = Menu(cache, 20)
    site.menu()
    clock.tick("50m")
    site.home(1)
    clock.tick("20m")
    cache.check_expiry()
    site.menu()
    assert (site.home(1), site.runs) == (20, {"menu": 2, "home": 1})


def test_an_add_under_the_key_of_an_expired_part_ends_the_result(cache, clock):
    rate = cache.cached(key="rate", ttl=10)(lambda: 1.1)
    offer = cache.cached(key="offer")(lambda: [rate()])
    rate()
    clock.tick(8)
    offer()
    clock.tick(4)
    assert cache.add("rate", 1.2)
    assert "offer" not in cache


def test_an_evicted_part_ends_nothing(cache, clock):
    site = Menu(cache, 1)
    site.home(1)
    clock.tick(5)
    cache.evict("row:0")
    assert site.home.peek(1) == site.row(0) == site.home.peek(1) == 1


def test_a_result_lasts_no_longer_than_the_ttl_of_its_part(cache, clock):
    rate = cache.cached(key="rate", ttl=60, stale_ttl=600)(lambda: 1.1)
    rate()
    clock.tick(50)
    cache.cached(key="offer", ttl=None)(lambda: [rate()])()
    assert cache.ttl("offer") == 60


def test_a_result_runs_twice_in_a_ttl_at_most_if_its_replica_cannot_rule_out_a_delete(cache, clock, monkeypatch):
    monkeypatch.setattr("crdtcache.cache.reading.Reader.latest", lambda *_: 0)
    site = Menu(cache, 20)
    for number in site.dishes:
        site.row(number)
        clock.tick(170)
    site.menu()
    for _ in range(60):
        clock.tick(59)
        cache.check_expiry()
        site.menu()
    assert site.runs["menu"] <= 1 + 2


def test_a_result_copies_no_parts_of_its_parts(cache):
    site = Menu(cache, 100)
    site.home(0)
    assert len(cache._assembly.reader.peek_entry("home:0")[-1]) < 400
    site.dishes[7] = 2
    site.row.invalidate(7)
    assert site.home(0) == 101


def test_the_lists_of_a_chain_last_as_long_as_its_last_link(cache, clock):
    runs = []
    balance = cache.cached(key="balance:{day}")(lambda day: runs.append(day) or (day and balance(day - 1) + 1))
    for day in range(40):
        balance(day)
        clock.tick("20m")
    assert runs == [*range(40)]


def test_the_tag_of_a_call_ends_soon_after_its_result_but_a_slow_run_renews_it(cache, clock):
    report = cache.cached(ttl=10)(lambda: [clock.tick("20m")][1:])
    report()
    assert report.peek() == []
    [_, (tag, _, _)] = tag_versions_in(cache._assembly.reader.peek_entry(report.key()))
    assert cache.ttl(tag) <= 180


@pytest.mark.parametrize("revoke", [lambda roles: roles.delete("42"), lambda roles: roles.clear()])
def test_a_result_is_no_fallback_after_the_removal_of_a_part(cache, revoke):
    rows, roles = {"42": "admin"}, cache.namespace("role")
    role = cache.cached(key="may", ttl=60, stale_ttl=600, stale_on=KeyError)(
        lambda: roles.get_or_set("42", lambda: rows["42"])
    )
    role()
    revoke(roles)
    rows.clear()
    with pytest.raises(KeyError):
        role()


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


@pytest.mark.parametrize("tags", [[], ["rows"]])
@pytest.mark.parametrize("later_s", [70, 3_000])
@pytest.mark.parametrize(("is_saved", "shown"), [(False, ["old"]), (True, [None])])
def test_a_result_stays_invalid_when_a_quick_save_of_its_part_has_expired(is_saved, shown, later_s, tags):
    """Within `max_drift` of a `set`, a conditional one is dated directly after it."""
    clock = FakeClock()
    cache = Node(clock=clock)
    page = cache.cached(key="page", ttl="1h")(lambda: [cache.get("row")])
    cache.set("row", "old", ttl="1h", tags=tags)
    assert page() == ["old"]
    if is_saved:
        cache.set("row", "new", ttl=60, if_present=True, tags=tags)
    else:
        cache.touch("row", 60)
    clock.tick(later_s)
    cache.check_expiry()
    assert page() == shown
