"""OpenTelemetry sees each run of a function, and nothing of a hit."""

import itertools
import sys
from types import ModuleType, SimpleNamespace

import pytest
import trio
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from crdtcache import Node
from crdtcache.telemetry.usage import span_names
from crdtcache.telemetry.usage.labels import MOST_LABELS
from tests.memory import MemoryCluster
from tests.unit.evicting import UNCOMPARED


@pytest.fixture(scope="module")
def exporter():
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    return exporter


@pytest.fixture
def spans(exporter):
    """The names of the finished spans, in order."""
    exporter.clear()
    return lambda: [span.name for span in exporter.get_finished_spans()]


@pytest.mark.replica_only("a node that is not alone has a span for the announcement, too")
def test_a_load_is_a_span_and_a_hit_is_none(spans, exporter):
    cache = Node(listen=None)

    @cache.cached(key="session:{token}")
    def load_user(token):
        with trace.get_tracer("app").start_as_current_span("database"):
            return 42

    assert load_user("hush") == load_user("hush") == cache.get("session:hush") == 42
    assert [name.partition(" load ")[0] for name in spans()] == ["database", "crdtcache"]
    query, load = exporter.get_finished_spans()
    assert query.parent.span_id == load.context.span_id
    assert "load_user" in load.name
    assert "hush" not in str(load.to_json())


@pytest.mark.replica_only("a node that is not alone has a span for the announcement, too")
def test_an_async_load_that_fails_is_a_span_with_its_exception(spans, exporter):
    cache = Node(listen=None)

    @cache.cached()
    async def fail():
        raise ValueError("no database")

    with pytest.raises(ValueError, match="no database"):
        trio.run(fail)
    [span] = exporter.get_finished_spans()
    assert [event.name for event in span.events] == ["exception"]
    assert not span.status.is_ok


@pytest.mark.replica_only("a node that is not alone has a span for the announcement, too")
def test_a_span_has_only_the_class_of_an_exception_that_quotes_a_key(spans, exporter):
    cache, token = Node(), "k3j2h4k5j6h7"
    with pytest.raises(KeyError, match=token):
        cache.get_or_set("rights", lambda: cache[token])
    [span] = exporter.get_finished_spans()
    assert span.status.description == "KeyError"
    assert token not in span.to_json()


@pytest.mark.replica_only("a node that is not alone has a span for the announcement, too")
def test_namespaces_of_customers_give_a_bounded_number_of_names(spans, monkeypatch):
    monkeypatch.setattr(span_names, "_prefixes", set())
    span_names.span_name.cache_clear()
    cache = Node()
    for number in range(50):
        cache.namespace(f"customer:{number}").get_or_set("plan", 1)
    assert set(spans()) == {"crdtcache load namespace customer"}
    for letters in itertools.product("lmnrst", "aeiou", "lmnrst"):
        cache.namespace("".join(letters)).get_or_set("plan", 1)
    assert len(set(spans())) == MOST_LABELS
    assert spans()[-1] == "crdtcache load namespace (other)"
    span_names.span_name.cache_clear()


def test_a_fetch_from_another_node_is_a_span_and_is_told_from_a_miss(spans, exporter):
    with MemoryCluster(2, tuning=UNCOMPARED) as (one, two):
        one["a"] = "text"
        assert two.wait_seen(one.version("a"), 10)
        exporter.clear()
        assert (two.fetch("a"), two.fetch("absent")) == ("text", None)
        assert (spans(), two.stats()["fetched"]) == ([], 0)
        two.evict("a")
        assert two.fetch("a") == "text"
        assert spans() == ["crdtcache fetch"]
        assert exporter.get_finished_spans()[0].attributes == {"crdtcache.found": True}
        two.evict("a")
        assert two.get_or_set("a", lambda: "loaded") == "text"
        assert (two.stats()["misses"], two.stats()["fetched"]) == (3, 2)


def test_each_call_that_waits_is_a_span_without_its_key(spans, exporter):
    with MemoryCluster(2) as (one, two):
        exporter.clear()
        assert one.wait_ready(10)
        assert one.add("hush", 1, confirm="region")
        assert one.wait_replicated(timeout=10)
        assert two.wait_seen(one.version("hush"), 10)
        assert one.repair().ok
        with pytest.raises(TypeError, match="hush"):
            one.add("hush", "text", confirm="region", counter=True)
        calls = ["wait_ready", "add", "wait_replicated", "wait_seen", "repair", "add"]
        assert spans() == [f"crdtcache {call}" for call in calls]
        assert not any("hush" in span.to_json() for span in exporter.get_finished_spans())


@pytest.mark.replica_only("a follower has no disk")
def test_a_wait_for_the_disk_is_a_span_only_inside_a_request(spans, tmp_path):
    with Node(listen=None, control=False, path=tmp_path, durability="safe") as cache:
        cache["a"] = 1
        with trace.get_tracer("app").start_as_current_span("request"):
            cache["a"] = 2
    assert spans() == ["crdtcache save", "request"]


@pytest.mark.replica_only("a follower has no disk")
def test_a_value_from_the_disk_is_told_from_a_miss(spans, exporter, tmp_path):
    with Node(listen=None, control=False, path=tmp_path, maxsize=1) as cache:
        cache["a"], cache["b"] = 1, 2
        assert (cache.fetch("absent"), spans()) == (None, [])
        assert (cache.fetch("a"), cache.stats()["fetched"]) == (1, 1)
        assert exporter.get_finished_spans()[-1].attributes == {"crdtcache.found": True}


def test_it_may_be_imported_just_now_by_another_thread(monkeypatch):
    half = ModuleType("opentelemetry.trace")
    half.__spec__ = SimpleNamespace(_initializing=True)
    monkeypatch.setitem(sys.modules, "opentelemetry.trace", half)
    assert Node(listen=None).get_or_set("a", 1) == 1


def test_no_span_is_begun_until_a_provider_is_set(spans, monkeypatch):
    node = Node()
    with monkeypatch.context() as before:
        before.setattr(trace, "get_tracer_provider", trace.ProxyTracerProvider)
        before.delattr(trace, "get_tracer")
        assert node.get_or_set("first", 1) == 1
    assert node.get_or_set("second", 2) == 2
    assert len(spans()) == 1
