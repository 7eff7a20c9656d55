"""With default options, no caller gets the result of another call, and no refusal is hidden."""

import dataclasses
import errno
import sqlite3
import threading
import urllib.error
import uuid

import pytest

from crdtcache import ConfigError, Node
from crdtcache.testing import FakeClock
from tests.extras import needed
from tests.waiting import eventually


@pytest.mark.parametrize(
    ("function", "lacking"),
    [
        (lambda user, page: None, "user"),
        (lambda self, page: None, "self"),
        (lambda page, language="en": None, "language"),
        (lambda page, *rest: None, "rest"),
        (lambda page, **filters: None, "filters"),
    ],
)
def test_a_template_names_or_ignores_each_parameter(function, lacking):
    with pytest.raises(ConfigError, match=rf"ignore=\['{lacking}'\]"):
        Node().cached(key="orders:{page}")(function)
    Node().cached(key="orders:{page}", ignore=[lacking])(function)


def test_one_keyword_does_not_cover_the_others_and_a_batch_has_the_same_rule():
    with pytest.raises(ConfigError, match="filters"):
        Node().cached(key="orders:{filters[page]}")(lambda **filters: None)
    with pytest.raises(ConfigError, match="tenant"):
        Node().cached_many(key="user:{}")(lambda tenant, ids: {})


@pytest.mark.parametrize("mark", ":/|_.")
def test_an_argument_spells_no_key_with_more_parts(mark):
    cache = Node()
    profile = cache.cached(key=f"user{mark}{{name}}")(lambda name: "public")
    orders = cache.cached(key=f"user{mark}{{name}}{mark}orders")(lambda name: "private")
    cache[f"user{mark}ada{mark}cart"] = "tea"
    assert orders("ada") == "private"
    for _ in range(2):
        assert profile(f"ada{mark}orders") == profile(f"ada{mark}cart") == "public"
    assert (orders("ada"), cache[f"user{mark}ada{mark}cart"]) == ("private", "tea")
    assert profile.cache_info().hits == 2


def by_text(one: str, other: str = ""): ...


def by_number(one: int, other: uuid.UUID | None = None): ...


@pytest.mark.parametrize(
    ("first", "second", "function", "is_refused"),
    [
        ("user:{one}:{other}", "user:{one}:orders", by_text, True),
        ("user:{one}", "user:all", by_text, True),
        ("user-{one}", "user-{one}-orders", by_text, True),
        ("{one}:name", "user:{one}", by_text, True),
        ("user:{one}", "user:all", by_number, False),
        ("user:{one}", "user:7", by_number, True),
        ("user:{one}", "user:{other}", by_text, False),  # they share their results on purpose
        ("user:{one}", "users:{one}", by_text, False),
        ("user:{one}.json", "user:{one}.html", by_text, False),
    ],
)
def test_two_templates_that_can_make_one_key_are_refused(first, second, function, is_refused):
    cache = Node()
    cache.cached(key=first, ignore=["one", "other"])(function)
    decorate = cache.cached(key=second, ignore=["one", "other"])
    if is_refused:
        with pytest.raises(ConfigError, match="can make the same key"):
            decorate(function)
    else:
        decorate(function)


def test_two_closures_with_one_template_must_have_equal_variables():
    cache = Node()

    def invoices_of(tenant, **options):
        return cache.cached(key="invoice:{number}", **options)(lambda number: f"{number} of {tenant}")

    assert invoices_of("north")(1) == invoices_of("north")(1) == "1 of north"
    with pytest.raises(ConfigError, match="tenant"):
        invoices_of("south")
    assert invoices_of("south", ignore=["tenant"])(1) == "1 of north"


def test_no_function_for_keys_or_tags_uses_up_an_iterator():
    cache, got = Node(), []

    def save(ids):
        got.append(list(ids))

    def names(ids):
        return [f"user:{each}" for each in ids]

    def key(ids):
        return ",".join(names(ids))

    for decorator in cache.cached(key=key), cache.writes(key), cache.invalidates(key), cache.invalidates(tags=names):
        ids = iter([1, 2])
        with pytest.raises(TypeError, match="pass a list"):
            decorator(save)(ids)
        assert (list(ids), got) == ([1, 2], [])
    cache.invalidates(tags=lambda ids: ["users"])(save)(each for each in (1, 2))
    assert got == [[1, 2]]


def test_a_refresh_runs_in_its_caller():
    clock, threads = FakeClock(), []
    cache = Node(clock=clock)
    rows = cache.cached(key="rows", ttl=10, refresh_ahead=0.5)(lambda: threads.append(threading.current_thread()))
    rows()
    clock.tick(6)
    rows()
    assert threads == [threading.current_thread()] * 2


@dataclasses.dataclass
class Query:
    pages: list
    connection: object


@pytest.mark.parametrize("is_batch", [False, True])
def test_a_background_refresh_has_its_own_copy_of_the_data_in_its_key(is_batch):
    clock, changed, seen = FakeClock(), threading.Event(), []
    cache, query = Node(clock=clock), Query([1], threading.Lock())

    def search(ids, query):
        if seen:
            changed.wait(10)
        seen.append((query.pages[0], query.connection))
        return {7: query.pages[0]}

    decorator, ids = (cache.cached_many, [7]) if is_batch else (cache.cached, 7)
    cached = decorator(key="rows:{query.pages[0]}:{ids}", ttl=10, stale_ttl=60, background=True)(search)
    cached(ids, query)
    clock.tick(11)
    cached(ids, query)
    query.pages[0] = 2
    changed.set()
    eventually(lambda: len(seen) == 2)
    assert seen[1] == (1, query.connection)


def caused(error, cause):
    error.__cause__ = cause
    return error


def during(error, context):
    error.__context__ = context
    return error


def of_http(status):
    httpx = needed("httpx")
    return httpx.HTTPStatusError("", request=None, response=httpx.Response(status))


@pytest.mark.parametrize(
    ("make", "is_outage"),
    [
        (TimeoutError, True),
        (ConnectionResetError, True),
        (lambda: OSError(errno.EHOSTUNREACH, "no route"), True),
        (sqlite3.OperationalError, True),
        (lambda: needed("httpx").ConnectError(""), True),
        (lambda: of_http(503), True),
        (lambda: caused(RuntimeError(), TimeoutError()), True),
        (lambda: ExceptionGroup("", [TimeoutError()]), True),
        (lambda: of_http(403), False),
        (lambda: urllib.error.HTTPError("", 404, "", {}, None), False),
        (lambda: caused(PermissionError(), TimeoutError()), False),
        (lambda: during(LookupError(), TimeoutError()), False),
        (lambda: ExceptionGroup("", [TimeoutError(), KeyError()]), False),
        (sqlite3.IntegrityError, False),
    ],
)
@pytest.mark.parametrize("way", ["cached", "get_or_set", "namespace"])
def test_a_stale_result_covers_only_an_outage(make, is_outage, way, request):
    clock, error, errors = FakeClock(), make(), []
    if isinstance(error, urllib.error.HTTPError):
        request.addfinalizer(error.close)
    cache = Node(clock=clock)

    def load(*_):
        if errors:
            raise errors[0]
        return "old"

    call = {
        "cached": cache.cached(key="k", ignore=["_"], ttl=10, stale_ttl=60)(load),
        "get_or_set": lambda: cache.get_or_set("k", load, ttl=10, stale_ttl=60),
        "namespace": lambda: cache.namespace("n", ttl=10, stale_ttl=60, loader=load)["k"],
    }[way]
    call()
    clock.tick(11)
    errors.append(error)
    if is_outage:
        assert call() == "old"
    else:
        with pytest.raises(type(error)):
            call()


@pytest.mark.parametrize("decorator", ["invalidates", "writes"])
@pytest.mark.parametrize("team", ["urn:7", "https://shop", None])
def test_a_template_that_no_function_reads_ends_the_key_as_it_is_spelled(decorator, team):
    cache = Node()
    rosters = cache.namespace("roster")
    rosters[str(team)] = "old"
    getattr(cache, decorator)("roster:{team}")(lambda team: "new")(team)
    assert rosters.get(str(team)) is None


@pytest.mark.parametrize("decorator", ["invalidates", "writes"])
def test_the_template_of_a_function_ends_no_key_with_more_parts(decorator):
    cache = Node()
    profile = cache.cached(key="user:{name}")(lambda name: "old")
    cache["user:ada:cart"] = "tea"
    profile("ada:cart")
    getattr(cache, decorator)("user:{who}")(lambda who: "new")("ada:cart")
    assert profile.peek("ada:cart") != "old"
    assert cache["user:ada:cart"] == "tea"


def test_after_a_clear_a_factory_may_make_its_function_with_other_data():
    cache = Node()
    for settings in {"database": "first"}, {"database": "second"}:
        cache.clear()
        assert source_of(cache, settings)() == settings["database"]


def source_of(cache, settings):
    return cache.cached(key="source")(lambda: settings["database"])


def test_the_methods_of_two_objects_share_no_template(caplog):
    cache = Node()

    class Shop:
        def __init__(self, tenant):
            self.tenant = tenant

        def orders(self, page):
            return self.tenant

    north, decorate = Shop("north"), cache.cached(key="orders:{page}")
    assert decorate(north.orders)(1) == decorate(north.orders)(1) == "north"
    assert decorate(Shop("south").orders)(1) == "south"
    assert "ignore=['self']" in caplog.text
    assert cache.cached(key="orders:{page}", ignore=["self"])(Shop("south").orders)(1) == "north"
