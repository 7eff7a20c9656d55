"""Raising `max_bytes` alone gives a larger cache, and a condition tells if the default `maxsize` ends it."""

import pytest

from crdtcache import Node
from crdtcache.config import settings


@pytest.mark.parametrize(
    ("arguments", "maxsize"),
    [
        ({}, 100_000),
        ({"max_bytes": "64MB"}, 100_000),
        ({"max_bytes": None}, 100_000),
        ({"max_bytes": "1GB"}, 390_625),
        ({"max_bytes": "1GB", "maxsize": 100_000}, 100_000),
        ({"max_bytes": "1GB", "maxsize": None}, None),
    ],
)
def test_only_the_default_grows_with_max_bytes(arguments, maxsize):
    found = Node(**arguments).maxsize
    assert (found, type(found)) == (maxsize, type(maxsize))


@pytest.mark.parametrize(
    ("arguments", "count", "size", "is_named"),
    [({}, 150, 100, True), ({}, 99, 100, False), ({"maxsize": 100}, 150, 100, False), ({}, 150, 7_000, False)],
    ids=["room is left", "nothing is evicted", "the user has chosen it", "most memory is used"],
)
def test_the_condition_names_a_default_that_wastes_room(monkeypatch, arguments, count, size, is_named):
    monkeypatch.setattr(settings, "default_maxsize", lambda _: 100)
    node = Node(max_bytes="1MB", **arguments)
    node.set_many({number: bytes(size) for number in range(count)})
    kinds = [each["kind"] for each in node.status()["condition_records"]]
    assert kinds == ["maxsize"] * is_named
