"""`cached` and its siblings for Django, and `tags=` of the backend."""

import pytest

from tests.system.contrib.support import script

TENANTS = """
    import asyncio, contextvars, hashlib, inspect, pytest
    from crdtcache import MISSING, ConfigError, KeyTypeError
    from crdtcache.contrib.django import (
        add_tags, ainvalidate_tags, cached, cached_many, invalidate_tags, invalidates, writes
    )
    tenant = contextvars.ContextVar("tenant", default="acme")
    runs = []

    def row(n):
        runs.append(n)
        return f"{tenant.get()} {n} {len(runs)}"

    @cached(key="row:{n}", tags=["t:{n}"])  # before there are any settings
    def early(n):
        return row(n)

    def prefixed(key, prefix, version):
        return f"{tenant.get()}:{prefix}:{version}:{key}"

    def hashed(key, prefix, version):
        return hashlib.sha256(prefixed(key, prefix, version).encode()).hexdigest()

    def of_both(read):
        return [contextvars.Context().run(lambda: tenant.set(name) and read()) for name in ("acme", "globex")]

    def ends_for_acme_alone(read, end):
        before = of_both(read)
        assert "acme" in str(before[0]) and "globex" in str(before[1]) and of_both(read) == before
        end()
        after = of_both(read)
        assert after[0] != before[0] and after[1] == before[1], (before, after)

    import django
    from django.conf import settings
    from django.core.cache import cache, caches
    ours = {"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": "crdtcache:///one?listen=none"}
    settings.configure(SECRET_KEY="tests only", CACHES={
        "default": {**ours, "KEY_FUNCTION": %s, "TIMEOUT": 70},
        "shared": {**ours, "KEY_PREFIX": "shared"},
    })
    django.setup()
"""


def with_tenants(code, key_function="prefixed"):
    script(TENANTS % key_function + code)


@pytest.mark.parametrize("key_function", ["prefixed", "hashed"])
def test_each_kind_of_key_and_of_invalidation_keeps_to_its_tenant(key_function):
    code = """
    keys = [None, "a:{n}", lambda n: f"b:{n}", lambda n: ("c", n)]
    for key, version in [(key, version) for key in keys for version in (0, 2)]:
        f = cached(key=key, version=version, tags=["t:{n}"])(row)
        ends = [
            f.invalidate, f.refresh, lambda n: f.put("acme put", n), lambda n: invalidate_tags(f"t:{n}"),
            lambda n: asyncio.run(ainvalidate_tags([f"t:{n}"])),
            invalidates(f)(lambda n: None), invalidates(tags=["t:{n}"])(lambda n: None),
            invalidates(lambda n: f.key(n))(lambda n: None), cache.node.invalidates(f)(lambda n: None),
            cached(key=key, version=version + 1)(row).invalidate,
        ]
        for end in ends:
            ends_for_acme_alone(lambda: f(1), lambda: end(1))
        assert f.peek(1) == f(1) == f.with_status(1).value
        f.cache_clear()
        assert of_both(lambda: f.peek(1)) == [MISSING, MISSING]

    ends_for_acme_alone(lambda: early(1), lambda: cache.delete("row:1"))
    ends_for_acme_alone(lambda: early(1), lambda: invalidates("row:{n}")(lambda n: None)(1))
    ends_for_acme_alone(lambda: early(1), lambda: writes("row:{n}")(lambda n: "acme saved")(1))
    assert early(1) == "acme saved"
    ends_for_acme_alone(lambda: early(1), lambda: invalidate_tags("t:1"))
    assert 60 < cache.ttl("row:1") <= 70

    @cached_many(key="many:{kind}:{}", tags=["m:{}"])
    def many(kind, ids):
        return {n: row(n) for n in ids}
    ends_for_acme_alone(lambda: many("x", [1, 2]), lambda: many.invalidate("x", [2]))
    ends_for_acme_alone(lambda: many("x", [1, 2]), lambda: invalidate_tags("m:1"))

    @cached
    async def later(n, page=1):
        add_tags("added")
        return row(n)
    assert inspect.iscoroutinefunction(later)
    ends_for_acme_alone(lambda: asyncio.run(later(1)), lambda: invalidate_tags("added"))
    ends_for_acme_alone(lambda: asyncio.run(later(1, 2)), lambda: invalidates(later)(lambda n: None)(1))

    class Rows:
        @cached(key="method:{n}", ignore=["self"])
        def get(self, n):
            return row(n)
    ends_for_acme_alone(lambda: Rows().get(1), lambda: Rows().get.invalidate(1))
    assert len(set(of_both(cached(alias="shared")(lambda: row(0))))) == 1
    """
    with_tenants(code, key_function)


def test_a_writer_stores_as_a_reader_that_has_not_run_yet():
    with_tenants("""
    writes("row:{n}")(lambda n: "saved")(1)
    assert 60 < cache.ttl("row:1") <= 70 and early(1) == "saved"
    invalidate_tags("t:1")
    assert early(1) == "acme 1 1"
    """)


def test_mistakes_are_refused_when_the_function_is_decorated():
    with_tenants("""
    for decorator in cache.node.cached(), caches["shared"].node.cached(key="k:{n}"), cache.node.cached_many(key="k:{}"):
        with pytest.raises(ConfigError, match="KEY_FUNCTION"):
            decorator(row)
    for decorator in (
        cached(key="k:{other}"), cached(key="k"), cached(tags=["{other}"]), cached(tll=1), cached(ttl=0),
        cached_many(key="k"), writes(early), invalidates(), invalidates(cached(lambda other: 1)),
    ):
        with pytest.raises(ConfigError):
            decorator(row)
    for call in lambda: cached(key=lambda n: object())(row)(1), lambda: invalidate_tags(7), lambda: invalidate_tags(""):
        with pytest.raises(KeyTypeError):
            call()
    """)


@pytest.mark.parametrize("backend", ["locmem.LocMemCache", "dummy.DummyCache"])
def test_with_a_backend_for_tests_each_call_runs(backend):
    with_tenants(f"""
    from django.test import override_settings
    assert early(1) == "acme 1 1"
    with override_settings(CACHES={{"default": {{"BACKEND": "django.core.cache.backends.{backend}"}}}}):
        assert [early(1), early(1), early.peek(1), early.invalidate(1)] == ["acme 1 2", "acme 1 3", MISSING, False]
        assert writes("row:{{n}}")(invalidates(early, tags=["t"])(lambda n: settings))(1) is settings
        assert cached(lambda: add_tags("t") or settings)() is settings
        assert cached_many(key="m:{{}}")(lambda ids: {{1: "one", 2: None}})([1, 2]) == {{1: "one"}}
        invalidate_tags("t:1")
    assert early(1) == "acme 1 1"
    """)


def test_values_take_tags():
    with_tenants("""
    def filled(store):
        return lambda: cache.get("k") or store() or cache.get("k")

    for read in (
        filled(lambda: cache.set("k", row(1), tags=["t"])),
        filled(lambda: asyncio.run(cache.aset("k", row(1), tags=["t"]))),
        lambda: cache.get_or_set("k", lambda: row(1), tags=["t"]),
        lambda: asyncio.run(cache.aget_or_set("k", lambda: row(1), tags=["t"])),
        cached(lambda: cache.get_or_set("k", lambda: row(1), tags=["t"])),
    ):
        ends_for_acme_alone(read, lambda: invalidate_tags("t"))
        assert 60 < cache.ttl("k") <= 70
        of_both(lambda: invalidate_tags("t"))

    assert cache.get_or_set("raced", lambda: invalidate_tags("t") or "old", tags=["t"]) == "old"
    assert cache.get_or_set("never", "value", 0, tags=["t"]) == "value"
    cache.set("same", "value")
    cache.set("same", cache.get("same"), tags=["t"], version=1)
    cache.set("second", "value", tags=["t"], version=2)
    assert cache.get("raced") is None
    invalidate_tags("t")
    assert [cache.get("never"), cache.get("same"), cache.get("second", version=2)] == [None] * 3
    with pytest.raises(KeyTypeError):
        cache.set("k", 1, tags="team")
    with pytest.raises(ConfigError):
        cache.set("k", 1, nx=True, tags=["t"])
    """)


def test_each_language_and_time_zone_has_a_result_and_each_removal_ends_all():
    with_tenants("""
    from django.utils import timezone, translation

    def text(n):
        runs.append(n)
        return f"{translation.get_language()} {timezone.get_current_timezone_name()}"

    visitors = [("de", "UTC"), (settings.LANGUAGE_CODE, settings.TIME_ZONE), ("de", "Asia/Tokyo")]

    def runs_for_all(read):
        runs.clear()
        for language, zone in visitors * 2:
            with translation.override(language), timezone.override(zone):
                assert read(1) == f"{language} {zone}"
        return len(runs)

    one, unnamed = cached(key="text:{n}")(text), cached(text)
    many = cached_many(key="texts:{}")(lambda ids: {n: text(n) for n in ids})
    for read, end in (
        (one, lambda: one.invalidate(1)),
        (one, lambda: cache.delete("text:1")),
        (one, lambda: cache.delete_many(["other", "text:1"])),
        (one, lambda: asyncio.run(cache.adelete("text:1"))),
        (one, lambda: cache.delete_pattern("*:1")),
        (one, lambda: cache.delete_pattern("text:*")),
        (one, lambda: invalidates("text:{n}")(lambda n: None)(1)),
        (unnamed, lambda: unnamed.invalidate("1")),
        (lambda n: many([n])[n], lambda: many.invalidate([1])),
    ):
        for language in ("fr", settings.LANGUAGE_CODE):
            runs_for_all(read)
            with translation.override(language):
                end()
            assert runs_for_all(read) == 3

    with translation.override("de"), timezone.override("UTC"):
        writes("text:{n}")(text)(1)
    assert runs_for_all(one) == 2
    """)


def test_an_alias_takes_the_tenant_of_the_node():
    with_tenants("""
    from django.test import override_settings
    with override_settings(CACHES={"default": {**ours, "OPTIONS": {"tenant": tenant.get, "cluster": "two"}}}):
        for end in lambda: early.invalidate(1), lambda: invalidate_tags("t:1"):
            ends_for_acme_alone(lambda: early(1), end)
            with tenant.set(None):
                end()
            assert of_both(lambda: early.peek(1)) == [MISSING, MISSING]
    """)
