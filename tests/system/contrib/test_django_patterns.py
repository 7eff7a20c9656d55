"""Django's `keys` and `delete_pattern` in a worker: its replica matches the pattern."""

import pytest

from crdtcache import Node
from crdtcache.contrib._shared.internals import Internals
from crdtcache.core.map.pattern_deletes import KeyPattern
from crdtcache.core.wire import replica_calls
from tests.backends import backend, pytest_generate_tests, storing  # noqa: F401

NAMES = ["menu:1", "menu:2", "menu:2:de", "menus", "m*nu:1", "row:1", "é:1"]


def found(node, pattern, *, checks=True):
    wanted = KeyPattern(":1:", pattern, "!")
    matches = Internals(node).matches(wanted, checks=checks)
    return tuple(sorted(map(wanted.name_of, keys)) for keys in matches)


@pytest.mark.parametrize(
    ("pattern", "names"),
    [
        ("menu:*", ["menu:1", "menu:2", "menu:2:de"]),
        ("menu:?", ["menu:1", "menu:2"]),
        ("menu:2", ["menu:2"]),
        ("menu[s:]*e", ["menu:2:de"]),
        (r"m\*nu:*", ["m*nu:1"]),
        ("*:1", ["m*nu:1", "menu:1", "row:1", "é:1"]),
        ("é:*", ["é:1"]),
        ("", []),
    ],
)
def test_a_pattern_finds_its_keys_and_no_others(pattern, names):
    node = Node()
    node.set_many({f":1:{name}!": 1 for name in NAMES} | {":2:menu:1!": 1, ":1:menu:3": 1, ("", 1, "menu"): 1})
    assert found(node, pattern) == (names, [])


def test_only_an_evicted_value_with_tags_needs_a_lookup():
    node = Node()
    for name in ("deleted", "evicted", "plain"):
        node[f":1:{name}!"] = 1
    for name, tag in [("tagged", "stays"), ("invalid", "ends"), ("evicted with tags", "stays")]:
        node.set(f":1:{name}!", 1, tags=[tag])
    del node[":1:deleted!"]
    node.invalidate_tags("ends")
    len(node)  # a round trip, after which the replica has all
    for name in ("evicted", "evicted with tags"):
        assert storing(node).evict(f":1:{name}!")
    assert found(node, "*") == (["evicted", "plain", "tagged"], ["evicted with tags"])
    assert found(node, "*", checks=False) == ([], ["evicted", "evicted with tags", "invalid", "plain", "tagged"])


def test_beside_a_replica_without_that_call_the_worker_matches(monkeypatch, backend):  # noqa: F811
    node = Node()
    node.set_many({f":1:{name}!": 1 for name in NAMES})
    monkeypatch.setattr(replica_calls, "matching", lambda *_: replica_calls.ReplicaCall("of a later release"))
    names = ["menu:1", "menu:2"]
    assert found(node, "menu:?") == (([], names) if backend == "follower" else (names, []))


def test_a_pattern_that_is_too_long_is_refused():
    with pytest.raises(ValueError, match="at most 2048 bytes"):
        found(Node(), "*" * 3_000)


def test_a_key_that_has_lost_its_end_is_sought_by_the_start_of_a_pattern():
    node = Node()
    node.set_many({f":1:{name}:{'x' * 2_000}:de": 1 for name in ("menu", "token")} | {":1:menu:1:en": 1})
    [key] = Internals(node).matches(KeyPattern(":1:", "menu:*:de", "").of_shortened(), checks=False).unchecked
    assert key.startswith(":1:menu:xxx")
    assert [KeyPattern(":1:", each, "").of_shortened() for each in ("menu:*", "*:de")] == [None, None]
