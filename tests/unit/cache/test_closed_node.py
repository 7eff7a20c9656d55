"""A node that has left its cluster serves nothing that the cluster may have revoked."""

import pytest

import crdtcache
from crdtcache import LockError, StateError
from tests.memory import MemoryCluster


def test_lookups_miss_and_functions_run_until_the_next_start():
    roles = {"ada": "admin"}
    with MemoryCluster(2) as (node, _):
        role = node.cached(key="role:{user}")(lambda user: roles[user])
        node["may-edit"] = True
        assert role("ada") == role("ada") == "admin"
        node.close()
        roles["ada"] = "guest"
        assert (node.get("may-edit"), node.peek("may-edit"), node.fetch("may-edit")) == (None, None, None)
        assert ("may-edit" in node, node.get_many(["may-edit"]), list(node)) == (False, {}, [])
        assert (role("ada"), node.get_or_set("may-edit", bool)) == ("guest", False)
        assert node.start()["may-edit"] is True


def test_no_value_that_was_replaced_meanwhile_returns_after_the_next_start():
    with MemoryCluster(2) as cluster:
        node, other = cluster
        node.update(plain="old", tagged="old", batched="old")
        node.close()
        node["plain"] = "new"
        node.set("tagged", "new", tags=["prices"])
        node.set_many({"batched": "new"})
        assert node.get("plain") is None
        node.start()
        assert cluster.converged()
        assert other.get_many(["plain", "tagged", "batched"]) == {"plain": "new"}


def test_it_grants_nothing_and_goes_on_counting():
    with MemoryCluster(2) as (node, _):
        node["token"] = "Ada"
        node.close()
        for call in (lambda: node.add("code", True), lambda: node.pop("token"), lambda: node.delete("token")):
            with pytest.raises(StateError, match="closed"):
                call()
        with pytest.raises(LockError, match="closed"), node.lock("report"):
            pass
        assert [node.incr("attempts") for _ in range(3)] == [1, 2, 3]


def test_a_node_without_peers_is_a_local_cache_after_its_close():
    with crdtcache.Node(listen=None, control=False) as node:
        node["a"] = 1
    node["b"] = node["a"]
    assert node["b"] == 1
