"""The list of declarations, which these tests carry from node to node. tests/system/ has it in running clusters."""

import json
from types import SimpleNamespace

import pytest

from crdtcache import ConfigError, Node
from crdtcache.core.map.internal_keys import DECLARATIONS, TAG
from crdtcache.loading.declarations import VARIED
from crdtcache.loading.keys.releases import as_variant
from crdtcache.loading.keys.variants import Variants, tag_of_variants
from crdtcache.node import assembly_of
from crdtcache.process.wait import StartOnUse
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster

HOUR_S = 3_600


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def app(clock):
    return Node(clock=clock)


@pytest.fixture
def script(clock):
    return Node(clock=clock, ttl=5)


def review(node):
    """Do what a running node does each second, and return its list."""
    assembly_of(node).loads.declarations.review()
    return assembly_of(node).state.backend.declarations


def names_in(text):
    return [name for _, name, _, _ in json.loads(text)]


def receive(node, text):
    node.set(DECLARATIONS, text, ttl=None)
    return review(node)


def terms_of(node, key):
    """Whether a plain write of `key` is pinned, and its TTL."""
    node[key] = 1
    ttl = node.ttl(key)
    return not node.evict(key), ttl


def test_a_script_pins_what_another_process_has_declared(app, script):
    app.namespace("route", pin=True)
    app.namespace("route:short", pin=True, ttl=60)
    for number in range(200):  # the C code takes a run of writes
        script[f"other:{number}"] = 1
    receive(script, review(app))
    assert terms_of(script, "route:a") == (True, None)
    assert terms_of(script, "route:short:a") == (True, 60)
    assert terms_of(script, "routes:a") == (False, 5)
    assert not app.evict(DECLARATIONS)


def test_only_an_own_declaration_refuses_a_value_with_tags(app, script):
    app.namespace("route", pin=True)
    receive(script, review(app))
    script.set("route:a", 1, tags=["t"])
    assert script.ttl("route:a") == 5
    with pytest.raises(ConfigError, match="tags"):
        app.set("route:a", 1, tags=["t"])


def test_a_declaration_is_renewed_after_half_of_its_hour_and_else_lapses(app, script, clock):
    app.namespace("route", pin=True)
    first = review(app)
    receive(script, first)
    clock.tick(HOUR_S / 2 - 1)
    assert review(app) == first
    clock.tick(2)
    assert review(app) != first
    review(script)
    assert terms_of(script, "route:a") == (True, None)
    clock.tick(HOUR_S / 2)
    review(script)
    assert terms_of(script, "route:b") == (False, 5)


def test_a_concurrent_write_of_the_list_loses_no_declaration(app, script, clock):
    other = Node(clock=clock)
    app.namespace("route", pin=True)
    other.namespace("flag", pin=True)
    receive(script, review(app))
    assert names_in(receive(script, review(other))) == ["flag"]
    assert terms_of(script, "route:a") == terms_of(script, "flag:a") == (True, None)
    assert names_in(receive(app, review(other))) == ["flag"]  # it writes at most once a second
    clock.tick(1)
    assert names_in(review(app)) == ["flag", "route"]


def test_an_older_list_shortens_no_declaration(app, script, clock):
    app.namespace("route", pin=True)
    older = review(app)
    clock.tick(HOUR_S - 1)
    receive(script, review(app))
    receive(script, older)
    clock.tick(2)
    review(script)
    assert terms_of(script, "route:a") == (True, None)


def test_a_new_declaration_is_written_at_once_and_again_after_a_clear(app, clock):
    app.namespace("route", pin=True)
    review(app)
    app.namespace("flag", pin=True)
    assert names_in(review(app)) == ["flag", "route"]
    app.clear()
    clock.tick(1)
    assert names_in(review(app)) == ["flag", "route"]


def test_a_deploy_changes_the_ttl_of_a_namespace_once(app, script, clock):
    former = Node(clock=clock)
    former.namespace("flag", ttl=60, pin=True)
    review(former)
    listed = review(former)
    clock.tick(2)
    app.namespace("flag", pin=True)
    changed = receive(app, listed)
    clock.tick(2)
    former.namespace("flag", ttl=60, pin=True)  # as each request may do
    assert receive(former, changed) == review(app) == changed
    receive(script, listed)
    receive(script, changed)
    assert terms_of(script, "flag:a") == (True, None)


@pytest.mark.parametrize("text", ["{", "7", '[["pin"]]', '[["pin", "a", 1e999, 0]]', '[["key", "{", 9e15, 0]]'])
def test_a_damaged_list_is_replaced(app, clock, text):
    app.namespace("route", pin=True)
    review(app)
    review(app)
    clock.tick(1)
    assert "route" in names_in(receive(app, text))


def test_a_node_that_may_lack_the_list_of_its_cluster_does_not_overwrite_it(app, monkeypatch):
    app.namespace("route", pin=True)
    with monkeypatch.context() as patch:
        patch.setattr(assembly_of(app).state.cluster, "readiness", lambda: SimpleNamespace(is_authoritative=False))
        assert review(app) == ""
    assert names_in(review(app)) == ["route"]


def test_a_list_that_exceeds_the_limit_of_a_value_is_not_written(clock):
    node = Node(clock=clock, max_value_bytes=1_024)
    for number in range(50):
        node.namespace(f"route:{number}", pin=True)
    assert review(node) == ""


def test_of_many_namespaces_one_is_pinned_while_any_of_its_objects_lives(app):
    for number in range(64):
        app.namespace(f"cart:{number}", pin=True)
    routes = app.namespace("route", pin=True)
    app.namespace("route", pin=True)
    assert terms_of(app, routes.key("a")) == (True, None)
    assert len(names_in(review(app))) == 64


def test_a_full_list_leaves_out_templates_first(app):
    full = json.dumps([("key", f"f{number}:{{}}", 9e15, 0) for number in range(512)])
    assembly_of(app).loads.declarations.add(VARIED, "last:{}")
    assert receive(app, full) == full
    app.namespace("route", pin=True)
    names = names_in(review(app))
    assert (len(names), names[0]) == (512, "route")


def test_a_script_deletes_the_variants_of_a_function_that_it_lacks(app, script):
    assembly_of(app).loads.declarations.add(VARIED, "role:{user}")
    app.namespace("route", pin=True)
    receive(script, review(app))
    for key in "role:7", "route":
        script.set(f"variant of {key}", 1, tags=[tag_of_variants(key).removeprefix(TAG)])
        for number in range(200):  # the C code takes a run of deletes
            script.delete(f"other:{number}")
        script.delete(key)
    assert [script.get(f"variant of {key}") for key in ("role:7", "route")] == [None, 1]
    assert terms_of(script, "role:{user}:a") == (False, 5)


@pytest.mark.parametrize(
    ("templates", "has_tenants", "key", "has_variants"),
    [
        ([], False, "role:7", False),
        ([], True, "role:7", True),
        ([], True, "\x1f#acme:role:7", False),
        (["menu:{}", "role:{user}:name"], False, "role:7:name", True),
        (["role:{user}:name"], False, "role:7:names", False),
        (["role:{user}"], False, "menu:7", False),
        (["role:{user}"], False, ("role:", 7), False),
        (["role:{user}"], True, "\x1f#acme:role:7", True),
        (["role:{user}"], False, as_variant("role:7", "de"), False),
        ([""], False, ("role", 7), True),
        ([""], False, DECLARATIONS, False),
        ([""], False, ["no key"], False),
    ],
    ids=ascii,
)
def test_which_deletes_reach_variants(templates, has_tenants, key, has_variants):
    variants = Variants()
    for template in templates:
        variants.add(template)
    assert (variants.tag_of_removal(key, has_tenants=has_tenants) is not None) is has_variants


def test_a_running_node_publishes_a_declaration_at_once():
    with MemoryCluster(1) as cluster, cluster.clock.exact():
        cluster[0].namespace("route", pin=True)
        assert names_in(assembly_of(cluster[0]).state.backend.declarations) == ["route"]


# Only for a rolling upgrade with 0.15.0
def test_a_worker_whose_replica_sends_no_list_writes_none(app, monkeypatch):
    app.namespace("route", pin=True)
    with monkeypatch.context() as patch:
        patch.setattr(type(assembly_of(app).state.backend), "declarations", None)
        review(app)
    assert assembly_of(app).state.backend.declarations == ""


def test_a_process_with_ever_new_templates_keeps_a_bounded_number(app):
    declarations = assembly_of(app).loads.declarations
    for number in range(600):
        declarations.add(VARIED, f"f{number}:{{}}")
    assert len(declarations._own) == 512


def test_a_declaration_does_not_start_a_node_that_waits_for_its_first_use(app):
    state = assembly_of(app).state
    starts = []
    state.driver = StartOnUse(lambda: starts.append("start"))
    app.namespace("route", pin=True)
    assert (starts, state.backend.declarations) == ([], "")
