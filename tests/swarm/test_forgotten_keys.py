"""The exemption for Django's `get_or_set` of a forgotten key hides no bug beside it."""

from __future__ import annotations

import pytest

from tests.swarm.plan import Plan, Request, SetUp
from tests.swarm.running import run

pytestmark = pytest.mark.slow


def load(at, key, takes=0):
    return Request(at, "eu-1", 0, "django", "load", (key, "get_or_set", takes))


def broken():
    """The rules that a run breaks, with their keys. Pages push out the key "old", which changes during a later load."""
    steps = (
        load(0, "old"),
        *[Request(at, "eu-1", 0, "node", "crawl", (f"node-page-{at}", 200)) for at in range(1, 5)],
        *[load(at, key) for at in (8, 10) for key in ("old", "new")],
        Request(11, "eu-2", 0, "django", "change", ("old", "get_or_set")),
        load(12, "old", takes=1),
        Request(12.5, "eu-2", 0, "django", "change", ("old", "get_or_set")),
        load(14, "old"),
    )
    outcome = run(Plan(0, SetUp(n=2, max_bytes=160_000, django=True), steps))
    return {(check.rule, check.evidence[-1].key) for check in outcome.checks if not check.holds}


def test_the_product_passes():
    assert not broken()


def test_a_get_or_set_that_stores_nothing_is_found(monkeypatch):
    monkeypatch.setattr("crdtcache.runtime.views.replica_view.propose_value", lambda *_, **__: None)
    assert broken() == {("a result is reused", "new")}


def test_an_invalidated_value_of_the_exempted_key_is_found(monkeypatch):
    monkeypatch.setattr("crdtcache.contrib._shared.internals.Internals.has_changed", lambda *_: False)
    assert broken() == {("an invalidation beats an older load", "old")}
