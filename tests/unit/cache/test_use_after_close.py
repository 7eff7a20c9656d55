"""A node that has left its cluster says so when it is used."""

from contextlib import suppress

import pytest

import crdtcache
from tests.memory import MemoryCluster

USES = {
    "hit": lambda node, _: node["may-edit"],
    "miss": lambda node, _: node.get("unknown"),
    "in": lambda node, _: "may-edit" in node,
    "peek": lambda node, _: node.peek("may-edit"),
    "cached": lambda _, function: function(1),
    "set": lambda node, _: node.set("seen", 1),
    "delete": lambda node, _: node.delete("may-edit"),
    "incr": lambda node, _: node.incr("visits"),
    "tags": lambda node, _: node.invalidate_tags("team"),
}


def kinds(node):
    return [each["kind"] for each in node.status()["condition_records"]]


@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_it_warns_once_and_has_a_condition_until_its_next_start(use, caplog):
    with MemoryCluster(2) as (node, _):
        function = node.cached(key="square:{x}")(lambda x: x * x)
        assert function(1) == function(1)
        node["may-edit"] = True
        node.close()
        node.stats()
        assert "closed" not in kinds(node)
        assert "still in use" not in caplog.text
        for _ in range(2):
            with suppress(crdtcache.StateError):  # of a removal
                use(node, function)
            assert "closed" in kinds(node)
        node.start()
        use(node, function)
        assert "closed" not in kinds(node)
    assert caplog.text.count("still in use") == 1


def test_a_node_without_peers_is_a_local_cache_after_its_close(caplog):
    with crdtcache.Node(listen=None, control=False) as node:
        node["a"] = 1
    node["b"] = node["a"]
    assert kinds(node) == []
    assert "still in use" not in caplog.text
