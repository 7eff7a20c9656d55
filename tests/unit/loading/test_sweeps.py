"""A template owns every key that it matches, except pinned ones."""

from __future__ import annotations

import asyncio

import pytest

from crdtcache import Node


async def change(user):
    pass


SWEEPS = {
    "cache_clear": lambda _, load: load.cache_clear(),
    "invalidates": lambda node, load: node.invalidates(load)(lambda user: None)(42),
    "async": lambda node, load: asyncio.run(node.invalidates(load)(change)(42)),
    "keep_stale": lambda node, load: node.invalidates(load, keep_stale=True)(lambda user: None)(42),
}


@pytest.mark.parametrize("sweep", SWEEPS.values(), ids=SWEEPS)
def test_a_sweep_leaves_pins_and_says_once_that_it_removes_what_set_has_stored(sweep, caplog):
    node = Node(listen=None)
    load = node.cached(key="user:{user}:{language}")(lambda user, language="en": language)
    load(42, "de")
    node.set("user:42:used", True, ttl=60, pin=True)
    with node.lock("user:42:lock"):
        sweep(node, load)
        assert ("user:42:de" in node, node["user:42:used"], "user:42:lock" in node) == (False, True, True)
    assert "prefix of its own" not in caplog.text
    for _ in range(2):
        node["user:42:cart"] = ["tea"]
        sweep(node, load)
        assert "user:42:cart" not in node
    assert (caplog.text.count("prefix of its own"), "cart" in caplog.text) == (1, False)


@pytest.mark.parametrize("sweep", SWEEPS.values(), ids=SWEEPS)
def test_a_sweep_leaves_a_pinned_number_that_was_incremented(sweep):
    node = Node(listen=None)
    load = node.cached(key="user:{user}:{language}")(lambda user, language="en": language)
    for key, pin in [("user:42:tries", True), ("user:42:views", False)]:
        node.set(key, 3, ttl=60, pin=pin)
        node.incr(key)
        node.incr(key)
    sweep(node, load)
    assert dict(node.items()) == {"user:42:tries": 5}
