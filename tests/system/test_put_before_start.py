"""A value that `put` has stored before the start of its node may lack tags that other processes invalidate."""

from __future__ import annotations

from crdtcache import Node


def test_trust_in_a_put_ends_when_other_processes_can_invalidate():
    cache = Node(listen="127.0.0.1:0")
    level = cache.cached(key="level", tags=["levels"])(lambda: "tin")
    badge = cache.cached(key="badge:{name}")(lambda name: level())
    badge.put("gold", "ada")
    assert badge("ada") == "gold"
    with cache:
        assert badge("ada") == "tin"
