"""How a result depends on a part that was not stored, that has changed meanwhile, or that has limits of its own."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace

import pytest

from crdtcache import Node
from crdtcache.cache.part_versions import is_unchanged, part_version
from crdtcache.cache.running import innermost_load
from crdtcache.contrib._shared.internals import Internals
from crdtcache.core.clock import stamp_ms
from crdtcache.core.entry import AS_OF, GHOST, STAMP, STATE, VALUE
from crdtcache.loading.keys.releases import call_tag
from crdtcache.loading.loader_api import LoaderApi
from crdtcache.loading.misses import parts
from crdtcache.testing import FakeClock
from crdtcache.values.tag_envelope import tag_versions_in
from tests.memory import MemoryCluster
from tests.unit.loading.test_fills import elsewhere


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def cache(clock):
    return Node(listen=None, clock=clock, max_value_bytes=10_000)


def unstored(cache, produce=lambda: "row", **options):
    return cache.cached(key="part", cache_if=lambda _: False, **options)(lambda: produce())  # noqa: PLW0108


def ttl_of(cache, key):
    """Also of a placeholder, which no lookup shows."""
    loads = Internals(cache).loads
    expires_at = loads.reader.visible(key)[4]
    return expires_at and (expires_at - loads.now_ms()) / 1_000


@pytest.mark.parametrize(
    ("options", "placeholder_s", "result_s"),
    [
        ({"ttl": 60}, 60, 60),
        ({"ttl": 60, "stale_ttl": 30}, 90, 60),
        ({"ttl": lambda _: 60}, 3_600, 3_600),
        ({"ttl": None}, 0, 86_400),
    ],
    ids=["ttl", "stale", "by the result", "for ever"],
)
def test_a_result_lasts_as_long_as_its_unstored_part_would(cache, options, placeholder_s, result_s):
    part = unstored(cache, **options)
    cache.get_or_set("whole", part, ttl="1d")
    assert (ttl_of(cache, "part"), cache.ttl("whole")) == (placeholder_s, result_s)


@pytest.mark.parametrize("change", ["delete", "set"])
@pytest.mark.parametrize("when", ["before the part", "in the part"])
def test_a_change_of_an_unstored_part_during_the_run_keeps_the_result_out(cache, clock, change, when):
    def meanwhile(now):
        clock.tick(0.01)
        if now == when:
            elsewhere(cache.delete, "part") if change == "delete" else elsewhere(cache.set, "part", "new", 0.001)
        clock.tick(0.01)

    part = unstored(cache, lambda: meanwhile("in the part"), ttl=60)
    cache.get_or_set("whole", lambda: (meanwhile("before the part"), part()))
    assert "whole" not in cache


def test_a_part_from_a_transaction_that_has_written_keeps_the_result_out(cache):
    part = cache.cached(key="part")(lambda: "uncommitted")

    def whole():
        with cache.deferred():
            return part()

    cache.get_or_set("whole", whole)
    assert "whole" not in cache


@pytest.mark.parametrize("is_invalidated", [False, True])
def test_a_fallback_ends_with_the_invalidation_of_an_unstored_part_whose_placeholder_is_gone(
    cache, clock, is_invalidated
):
    rows = ["old"]
    part = unstored(cache, rows.pop, ttl=10)
    whole = cache.cached(key="whole", ttl=10, stale_ttl=600, stale_on=IndexError, background=False)(lambda: [part()])
    whole()
    clock.tick(11)
    if is_invalidated:
        part.invalidate()
    found = None
    with suppress(IndexError):
        found = whole()
    assert found == (None if is_invalidated else ["old"])


@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize(("part_lag", "whole_lag", "is_brief"), [(2, 0, True), (2, 2, False), (0, 0, False)])
def test_in_a_partition_a_result_is_brief_if_only_its_part_has_a_source_lag(is_stored, part_lag, whole_lag, is_brief):
    with MemoryCluster(2, regions=["eu", "us"], ttl="1h") as cluster:
        node = cluster[0]
        part = node.cached(key="part", source_lag=part_lag, cache_if=lambda _: is_stored)(lambda: "row")
        whole = node.cached(key="whole", source_lag=whole_lag)(lambda: [part()])
        cluster.cut("eu")
        cluster.advance("10s")
        whole()
        assert (node.ttl("whole") < 600) is is_brief


@pytest.mark.parametrize("change", ["set", "delete", "evict"])
@pytest.mark.parametrize("is_hit", [False, True])
def test_a_part_that_is_replaced_before_its_caller_has_noted_it_keeps_the_result_out(
    cache, monkeypatch, change, is_hit
):
    def changed_first(*arguments, depend=parts._depend_on_stored):
        elsewhere(getattr(cache, change), *(["part", "new"] if change == "set" else ["part"]))
        return depend(*arguments)

    part = cache.cached(key="part", ttl=60)(lambda: "old")
    if is_hit:
        part()
    monkeypatch.setattr(parts, "_depend_on_stored", changed_first)
    assert cache.get_or_set("whole", part) == "old"
    if change != "evict" or (is_hit and not Internals(cache).loads.follows):  # only the value of a hit tells its tags
        assert Internals(cache).loads.reader.visible("whole") is None


def test_a_part_that_is_loaded_in_another_node_keeps_the_result_out(cache):
    rates = Node(listen=None).cached_many(key="rate:{}")(lambda names: dict.fromkeys(names, 1))
    cache.get_or_set("whole", lambda: rates(["EUR"]))
    assert Internals(cache).loads.reader.visible("whole") is None


def test_a_page_ends_with_a_hit_that_was_made_in_a_partition(monkeypatch):
    def page():
        parts.depend_on_hit(innermost_load(), sources[0], "part", node.version("part"))

    sources = []
    with MemoryCluster(2, regions=["eu", "us"], ttl="1h") as cluster:
        node = cluster[0]
        part = node.cached(key="part", partition_ttl=300)(lambda: "row")
        cluster.cut("eu")
        cluster.advance("10s")
        with monkeypatch.context() as patch:
            patch.setattr(parts, "_depend_on_stored", lambda _, source, *__: sources.append(source))
            node.get_or_set("first", part)
        cluster.heal()
        assert cluster.converged()
        cluster.advance("100s")
        node.get_or_set("page", page)
        assert node.ttl("page") <= 200


@pytest.mark.parametrize("lacks", [False, True])
@pytest.mark.parametrize("has_fallback", [False, True])
def test_an_async_run_awaits_the_tags_of_its_parts_that_this_process_lacks(cache, monkeypatch, lacks, has_fallback):
    part = cache.cached(key="part:{name}", ttl=60)(lambda name: name)
    for name in "ab":
        part(name)

    @cache.cached(key="whole", ttl=60, **({"stale_ttl": 60} if has_fallback else {}))
    async def whole():
        monkeypatch.setattr(LoaderApi, "lacks", lambda *_: lacks)
        part("a"), part("b")
        return [len(innermost_load().late_tags), len(innermost_load().late_call_tags or ())]

    assert asyncio.run(whole()) == [2 * lacks, 2 * (lacks and not has_fallback)]


@pytest.mark.parametrize(("options", "limit_ms"), [({}, None), ({"partition_ttl": 5}, 5_000)])
def test_a_page_learns_until_when_a_partition_lets_it_trust_its_part(cache, options, limit_ms):
    part = cache.cached(key="part", ttl=60, **options)(lambda: "row")
    until_ms = cache.get_or_set("whole", lambda: (part(), innermost_load().trusted_until_ms)[1])
    assert until_ms == (stamp_ms(cache.version("part").stamp) + limit_ms if limit_ms else float("inf"))


@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize("has_fallback", [False, True])
def test_only_a_result_with_a_fallback_needs_the_tag_of_a_part_without_a_function(cache, is_stored, has_fallback):
    value = "row" if is_stored else "x" * 20_000
    options = {"stale_ttl": 60} if has_fallback else {}
    cache.cached(key="whole", ttl=60, **options)(lambda: len(cache.get_or_set("part", lambda: value)))()
    names = [name for name, _, _ in tag_versions_in(Internals(cache).loads.reader.peek_entry("whole"))]
    assert (call_tag("part") in "".join(names)) is has_fallback


def test_an_unstored_part_whose_key_gets_no_answer_keeps_the_result_out(cache, monkeypatch):
    def whole():
        part = unstored(cache, lambda: monkeypatch.setattr(LoaderApi, "presence_of", lambda *_: silent))
        return [part()]

    silent = SimpleNamespace(is_unanswered=True, is_unknown=False)
    cache.get_or_set("whole", whole)
    assert "whole" not in cache


def test_a_page_gets_no_placeholder_for_an_unstored_part(cache):
    def page():
        innermost_load().is_page = True
        unstored(cache)()
        return bool(innermost_load().unstored_part)

    assert cache.get_or_set("page", page) is True
    assert Internals(cache).loads.reader.visible("part") is None


@pytest.mark.parametrize("has_fallback", [False, True])
@pytest.mark.parametrize("changed", ["a", "b"])
def test_an_async_result_ends_with_the_invalidation_of_each_part_that_has_expired(cache, clock, has_fallback, changed):
    rows = {"a": "old", "b": "old"}
    part = cache.cached(key="part:{name}", ttl=60)(lambda name: rows[name])
    for name in rows:
        elsewhere(part, name)
    clock.tick(50)

    @cache.cached(key="whole", ttl=60, **({"stale_ttl": 60} if has_fallback else {}))
    async def whole():
        return {name: part(name) for name in rows}

    asyncio.run(whole())
    clock.tick(20)
    assert "whole" in cache
    part.invalidate(changed)
    part(changed)
    assert "whole" not in cache


def test_the_recorded_version_of_a_part_fits_only_the_same_load_or_an_equal_one(cache, clock):
    def entry_after(write):
        clock.tick(5)
        write()
        return Internals(cache).loads.reader.peek_entry("k")

    def fits(entry):
        return is_unchanged(recorded, entry, lambda _: 0)

    first = entry_after(lambda: cache.get_or_set("k", lambda: "row", ttl=1))
    recorded = part_version("k", first)
    ghost = (*first[:STATE], GHOST, 0)
    assert fits(ghost)
    assert part_version("k", ghost) == ("k", *ghost[:2])
    assert not fits((*ghost[:AS_OF], ghost[AS_OF] + 64, *ghost[AS_OF + 1 :]))
    assert not fits((ghost[STAMP] + 64, *ghost[1:]))
    assert fits(entry_after(lambda: cache.get_or_set("k", lambda: "row", ttl=1)))
    assert not fits(entry_after(lambda: cache.get_or_set("k", lambda: "other", ttl=1)))
    written = entry_after(lambda: cache.set("k", "row", 1))
    assert (written[VALUE], fits(written)) == (first[VALUE], False)
    recorded = part_version("k", written)
    assert not fits(entry_after(lambda: cache.get_or_set("k", lambda: "row", ttl=1)))
