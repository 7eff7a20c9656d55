"""The backend of dogpile.cache."""

from __future__ import annotations

import pytest
from dogpile.cache import make_region
from dogpile.cache.api import NO_VALUE

import crdtcache.contrib.dogpile  # noqa: F401
from crdtcache import EncodeError
from tests.unit.cluster.test_election import at_once


class Row:
    def __init__(self, name):
        self.name = name


def test_dogpile_makes_a_value_once_for_all_nodes(cluster):
    arguments = {"distributed_lock": True, "pickle_key": "tests only", "wait": 20}
    one, other = regions = [make_region().configure("crdtcache", 60, {"node": node, **arguments}) for node in cluster]
    runs = []
    rows = at_once(regions, lambda region: region.get_or_create("row", lambda: runs.append(1) or Row("Ada")))
    assert ([row.name for row in rows], runs) == (["Ada", "Ada"], [1])
    one.delete("row")
    assert other.get("row") is NO_VALUE
    one.set_multi({"a": None, "b": (1, 2)})
    assert one.get_multi(["a", "b", "c"]) == [None, (1, 2), NO_VALUE]


def test_dogpile_pickles_nothing_without_a_key(alone):
    region = make_region().configure("crdtcache", arguments={"node": alone})
    with pytest.raises(EncodeError, match="pickle_key"):
        region.set("row", Row("Ada"))
    own = make_region(serializer=str.encode, deserializer=bytes.decode).configure("crdtcache", None, {"node": alone})
    own.set("text", "Ada")
    assert own.get("text") == "Ada"
