"""The stored keys and tags of tenants, and the right answers of the calls that translate them."""

import asyncio
import contextvars
import inspect
from enum import Enum, StrEnum

import pytest

from crdtcache import ConfigError, KeyTypeError, Node, WouldBlock
from crdtcache.admin.status import Conflict
from crdtcache.cache.events.event import Event
from crdtcache.cache.tenants import ExactTags, Tenants, in_tenant, read_for_tenant, split_tenant, without_tenant
from crdtcache.contrib._shared.internals import Internals
from crdtcache.core.entry import Packed
from crdtcache.core.wire.regional import regional_key
from crdtcache.loading.keys.releases import OWN
from crdtcache.process import request_scope
from crdtcache.testing import FakeClock
from tests.unit.loading.test_fills import elsewhere, request

tenant = contextvars.ContextVar("tenant", default=None)
ACME = "\x1f#acme:"


class Page(StrEnum):
    HOME = "home"


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    """The caller is acme. Another tenant and the shared view have the key "a" already."""
    node = Node(tenant=tenant.get, clock=clock)
    node.shared["a"] = "shared"
    with tenant.set("globex"):
        node["a"] = "globex"
    with tenant.set("acme"):
        yield node


def of_others(cache):
    with tenant.set("globex"):
        return dict(cache), dict(cache.shared)


UNTOUCHED = {"a": "globex"}, {"a": "shared"}


@pytest.mark.parametrize(
    ("key", "text"),
    [
        ("cart", "cart"),
        ("a\x1f=1", "a\x1f==1"),
        (7, "\x1f=7"),
        (("user", 7), "user:\x1f=7"),
        (("user", "ada"), "\x1f=('user', 'ada')"),
        (("a\x1f=", 7), "\x1f=('a\\x1f=', 7)"),
        (("user", 7, 8), "\x1f=('user', 7, 8)"),
        ((7, 8), "\x1f=(7, 8)"),
        (b"ab", "\x1f=b'ab'"),
    ],
    ids=ascii,
)
def test_the_stored_form_of_a_key(key, text):
    assert in_tenant(ACME, key) == ACME + text
    assert in_tenant(ACME, ACME + text) == ACME + text
    assert split_tenant(ACME + text) == (ACME, key)
    assert split_tenant(key) == ("", key)
    assert in_tenant("", key) == key


def test_a_regional_key_has_its_tenant_inside():
    stored = in_tenant(ACME, regional_key("eu", "cart"))
    assert stored == regional_key("eu", ACME + "cart")
    assert split_tenant(stored) == (ACME, regional_key("eu", "cart"))


def test_a_subclass_of_text_is_its_text_and_what_is_no_key_is_refused():
    assert in_tenant(ACME, Page.HOME) == ACME + "home"
    for key in ["a"], ("user", object()), 2**70:
        with pytest.raises(KeyTypeError):
            Node(tenant=lambda: "acme")[key] = 1


@pytest.mark.parametrize(
    ("stored", "bare"),
    [(ACME + "t", "t"), ("t\x1f#acme", "t"), (ACME + "t\x1f#globex", "t\x1f#globex"), ("t", "t"), (7, 7)],
    ids=ascii,
)
def test_only_one_tenant_is_taken_from_a_tag(stored, bare):
    assert without_tenant(stored) == bare


def test_a_shared_key_cannot_spell_the_key_of_a_tenant(cache):
    cache["a"] = "acme"
    assert cache.shared.get(ACME + "a") is None
    assert Tenants(tenant.get).shared.adapter_key(ACME + "a") == "\x1f%23acme:a"
    assert Tenants().key(ACME + "a") == Tenants().adapter_key(ACME + "a") == ACME + "a"


def test_an_adapter_gets_the_key_of_the_tenant_or_else_the_shared_one_with_one_warning(caplog):
    tenants = Tenants(tenant.get)
    assert tenants.shared.adapter_key("a") == "a"
    assert "outside any tenant" not in caplog.text
    assert [tenants.adapter_key("a"), tenants.adapter_key("a")] == ["a", "a"]
    assert caplog.text.count("outside any tenant") == 1
    with tenant.set("acme"):
        assert tenants.adapter_key("a") == ACME + "a"


@pytest.mark.parametrize(
    ("name", "given", "invalidated"),
    [
        ("acme", ["t", ACME + "t", "t\x1f#acme"], [ACME + "t", "t\x1f#acme", "t\x1f#!"]),
        (None, ["t", "t\x1f#!"], ["t"]),
    ],
)
def test_the_stored_forms_of_a_tag(name, given, invalidated):
    tenants = Tenants(lambda: name)
    assert tenants.to_give(["t"]) == given
    assert tenants.to_invalidate(["t"]) == invalidated
    assert tenants.to_give(ExactTags(["t"])) == Tenants().to_give(["t"]) == ["t"]


@pytest.mark.parametrize(
    ("name", "tag"),
    [
        ("acme", ACME + "t"),
        ("acme", "t\x1f#acme"),
        ("acme", "t\x1f#!"),
        ("acme", OWN + "group"),
        (None, ACME + "t"),
        (None, "t\x1f#acme"),
    ],
    ids=ascii,
)
def test_a_tag_that_has_its_tenant_or_is_hidden_gets_none(name, tag):
    tenants = Tenants(lambda: name)
    assert tenants.to_give([tag]) == tenants.to_invalidate([tag]) == [tag]


def test_what_the_function_of_the_tenant_reads_of_a_request_is_reported():
    tenants = Tenants(lambda: read_for_tenant.get().add("host") or "acme")
    reads = set()
    assert tenants.suffix() == tenants.suffix(reads) == "\x1f#acme"
    assert reads == {"host"}


@pytest.mark.parametrize("form", [dict, dict.items])
def test_a_batch_has_the_keys_of_the_caller(cache, form):
    cache.set_many(form({"b": 1, ("user", 7): 2, "c": 3}))
    assert cache.get_many(["a", "b", ("user", 7)]) == {"b": 1, ("user", 7): 2}
    cache.delete_many(["a", "b"])
    assert dict(cache.items()) == {("user", 7): 2, "c": 3}
    assert of_others(cache) == UNTOUCHED


def test_an_absent_key_raises_under_the_name_that_the_caller_has_given(cache):
    for call in cache.__getitem__, cache.pop, lambda key: asyncio.run(cache.apop(key)):
        with pytest.raises(KeyError, match=r"^'a'$"):
            call("a")


def test_inside_an_event_loop_a_lookup_runs_no_loader():
    cache = Node(tenant=lambda: "acme", loader=str.upper)
    assert cache["a"] == "A"

    async def main():
        assert cache["a"] == "A"
        with pytest.raises(WouldBlock, match="loader"):
            cache["b"]

    asyncio.run(main())


def test_popitem_takes_only_the_items_of_the_caller(cache):
    cache[7] = "acme"
    assert cache.popitem() == (7, "acme")
    with pytest.raises(KeyError, match="empty"):
        cache.popitem()
    assert of_others(cache) == UNTOUCHED


@pytest.mark.parametrize("local", [False, True])
def test_a_clear_takes_only_the_keys_of_the_caller(cache, local):
    cache["a"] = "acme"
    cache.clear(local=local)
    assert cache.get("a") is None
    assert of_others(cache) == UNTOUCHED


def test_the_shared_view_lists_no_key_of_a_tenant_in_any_form(cache):
    cache.namespace("user", regional=True)[7] = "Ada"
    cache._stored["price\x1f#acme"] = "as 0.15.0 has stored it"
    assert [*cache.shared] == ["a"]
    cache.shared.clear()
    assert (len(cache.shared), cache.namespace("user", regional=True)[7]) == (0, "Ada")


def test_a_shared_clear_also_removes_what_this_node_has_not_seen(cache):
    with request():
        assert cache.shared.get("b") is cache.get("b") is None
        elsewhere(cache.shared.clear)
        cache.shared.set("b", "read before the clear")
        cache.set("b", "acme")
    assert (cache.shared.get("b"), cache.get("b")) == (None, "acme")


def test_a_clear_outside_any_tenant_takes_all_keys(cache):
    with tenant.set(None):
        cache.clear()
    assert of_others(cache) == ({}, {})


def test_a_shared_clear_frees_no_lock(cache):
    with cache.lock("printer", timeout=0) as held:
        cache.shared.clear()
        assert held.owned()


@pytest.mark.parametrize(
    ("name", "key", "expired"),
    [
        ("acme", None, {"b", "c"}),
        ("acme", "b", {"b"}),
        ("globex", None, {"d"}),
        (None, None, {ACME + "b", ACME + "c", "\x1f#globex:d"}),
    ],
)
def test_a_tenant_learns_only_of_its_own_expired_keys(cache, clock, name, key, expired):
    cache.set_many({"b": 1, "c": 1}, ttl=1)
    with tenant.set("globex"):
        cache.set("d", 1, ttl=1)
    clock.tick(2)
    with tenant.set(name):
        assert {*cache.check_expiry(key)} == expired


def test_a_tenant_sees_only_its_own_hot_keys_and_conflicts(cache, monkeypatch):
    stored = ["\x1f#globex:secret", "flag", ACME + "cart", ACME + "menu"]
    monkeypatch.setattr(Node, "hot_keys", lambda _, limit: [(key, 0.25) for key in stored][:limit])
    monkeypatch.setattr(Node, "conflicts", lambda _: [Conflict(key, 1.0, "eu", "us") for key in stored])
    assert (cache.hot_keys(1), cache.shared.hot_keys()) == ([("cart", 0.25)], [("flag", 0.25)])
    assert [each.key for each in cache.conflicts()] == ["cart", "menu"]


def test_a_shared_function_may_invalidate_a_result_of_the_tenant(cache):
    own = cache.cached(key="own")(lambda: 1)
    own()
    cache.shared.get_or_set("common", lambda: own.invalidate() or 1)
    assert "own" not in cache


def test_a_task_that_has_outlived_a_shared_function_may_use_the_keys_of_its_tenant(cache):
    cache["a"] = "acme"
    tasks = []

    def common():
        tasks.append(contextvars.copy_context())
        with pytest.raises(ConfigError, match="uses the keys of a tenant"):
            cache._tenants.adapter_key("a")
        return 1

    cache.shared.get_or_set("common", common)
    assert tasks[0].run(cache.get, "a") == "acme"


@pytest.mark.parametrize("regional", [False, True])
@pytest.mark.parametrize("stale_ttl", [0, 60])
@pytest.mark.parametrize("way", ["get_or_set", "loader", "setdefault"])
def test_a_function_neither_serves_nor_replaces_a_loaded_value_of_a_tenant(cache, way, stale_ttl, regional):
    items = cache.namespace("item", ttl=60, stale_ttl=stale_ttl, regional=regional, loader=lambda _: "loaded")
    runs = []

    @cache.cached(key="item:{name}", ttl=60, regional=regional)
    def item(name):
        runs.append(name)
        return "result"

    assert (items["b"] if way == "loader" else getattr(items, way)("b", "loaded")) == "loaded"
    assert [item("b"), item("b")] == ["result", "result"]
    assert runs == ["b"]
    assert items.get("b") == "loaded"


def test_a_tenant_whose_name_is_a_member_of_an_enum_is_the_tenant_with_that_text(cache):
    name = Enum("Customer", {"GLOBEX": "globex"}, type=str).GLOBEX
    with tenant.set(name):
        assert cache.get("a") == "globex"


def test_a_tenant_that_a_def_dependency_has_chosen_in_vain_is_refused(cache):
    unrelated = contextvars.ContextVar("unrelated", default=None)
    with request():
        request_scope.current().variables = ((unrelated, None, 1),)
        assert cache.get("a") is None
        request_scope.current().variables = ((tenant, tenant.get(), "globex"),)
        with pytest.raises(ConfigError, match="make it an `async def`"):
            cache.get("a")


def test_an_event_names_the_tenant_of_its_key_and_none_for_a_shared_one():
    assert [Event("set", key).tenant for key in ("a", "\x1f#a%20b:a")] == [None, "a b"]


def test_a_shared_clear_keeps_the_tagged_values_of_the_tenants(cache):
    cache.set("a", "acme", tags=["prices"])
    cache.shared.clear()
    assert cache.get("a") == "acme"


def test_a_lookup_refreshes_the_stale_value_of_a_loader(clock):
    rows = {"a": "old"}
    cache = Node(tenant=lambda: "acme", loader=rows.get, ttl=60, clock=clock)
    assert cache.get_or_set("a", stale_ttl=60) == "old"
    rows["a"] = "new"
    clock.tick(61)
    assert cache["a"] == "new"


def test_popitem_does_not_delete_a_value_that_only_this_process_cannot_read(cache):
    cache._writer.set_stored(ACME + "later", Packed(b"\xff from a later release"), 0, ())
    with pytest.raises(KeyError, match="empty"):
        cache.popitem()
    assert cache._state.table.visible(ACME + "later") is not None


def test_a_key_error_about_another_key_stays_as_it_is(cache, monkeypatch):
    async def apop(*_):
        return {}["other"]

    monkeypatch.setattr(Node, "pop", lambda *_: {}["other"])
    monkeypatch.setattr(Node, "apop", apop)
    for call in cache.pop, lambda key: asyncio.run(cache.apop(key)):
        with pytest.raises(KeyError, match="other"):
            call("a")


@pytest.mark.parametrize("way", ["get_or_set", "adapter"])
def test_a_value_that_a_tenant_has_loaded_before_the_start_is_no_result_of_an_old_release(clock, way):
    cache = Node(tenant=tenant.get, clock=clock)
    internals = Internals(cache)
    with tenant.set("acme"):
        if way == "get_or_set":
            cache.get_or_set("item", "loaded")
        else:
            internals.end_load(ACME + "item", "loaded", 60, internals.begin_load(ACME + "item"))
        clock.tick(5)
        internals.loads.provenance.began_ms = internals.loads.now_ms()
        item = cache.cached(key="item")(lambda: "result")
        assert [item(), item(), cache.get("item")] == ["result", "result", "loaded"]


def test_a_value_without_tags_does_not_ask_for_the_tenant_again():
    assert Tenants(lambda: 1 / 0).to_give(()) == ()


def test_an_async_call_stays_a_coroutine_function(cache):
    assert [inspect.iscoroutinefunction(each) for each in (cache.get, cache.aset)] == [False, True]
