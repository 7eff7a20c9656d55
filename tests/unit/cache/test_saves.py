"""A `set` with `if_present` undoes no removal, and is an ordinary `set` otherwise."""

import pytest

from crdtcache import Node
from tests.memory import MemoryCluster
from tests.node_clock import FakeClock

REMOVALS = [lambda node: node.delete("cart:1"), lambda node: node.namespace("cart").clear(), Node.clear]


@pytest.mark.parametrize("remove", REMOVALS)
@pytest.mark.parametrize("tags", [(), ["user:1"]])
@pytest.mark.parametrize(("age_s", "unseen_s"), [(0.01, 0.01), (5, 0.5), (5, 40), (5, 90), (5, 400)])
def test_a_save_loses_to_a_removal_that_it_has_not_seen(remove, tags, age_s, unseen_s):
    with MemoryCluster(2) as cluster:
        one, other = cluster
        one.set("cart:1", "old", tags=tags)
        assert cluster.converged()
        cluster.advance(age_s)
        cluster.cut(*cluster)
        remove(one)
        cluster.advance(unseen_s)
        for value in ("new", "newer", "newest"):
            assert other.set("cart:1", value, tags=tags, if_present=True)
        cluster.heal()
        assert cluster.converged()
        assert [node.get("cart:1") for node in cluster] == [None, None]


def test_a_save_in_a_long_partition_stays_if_nobody_has_removed_its_key():
    with MemoryCluster(2) as cluster:
        one, other = cluster
        one.update({"cart:1": "old", "cart:2": "old"})
        assert cluster.converged()
        cluster.cut(*cluster)
        one.delete("cart:2")
        cluster.advance(400)
        for node, value in (one, "new"), (other, "newer"):
            cluster.advance(1)
            assert node.set("cart:1", value, if_present=True)
        cluster.heal()
        assert cluster.converged()
        assert [dict(node) for node in cluster] == [{"cart:1": "newer"}] * 2


@pytest.mark.parametrize("apart_s", [0.01, 2, 30])
def test_the_later_of_two_saves_of_a_session_wins(apart_s):
    with MemoryCluster(2) as cluster:
        one, other = cluster
        one.set("session:1", 0, tags=["session:1"])
        assert cluster.converged()
        cluster.cut(*cluster)
        for node, value in (one, 1), (one, 2), (other, 3):
            cluster.advance(apart_s)
            node.set("session:1", value, tags=["session:1"], if_present=True)
        cluster.heal()
        assert cluster.converged()
        assert [node["session:1"] for node in cluster] == [3, 3]


@pytest.mark.parametrize("age_s", [0, 5])
def test_a_save_beats_a_load_that_began_before_it(age_s):
    with Node(listen=None, control=False, clock=(clock := FakeClock())) as node:
        saves = []

        @node.cached(ttl="1h", key="price")
        def price():
            for value in saves:
                node.set("price", value, if_present=True)
            return "loaded"

        price()
        clock.tick(age_s)
        saves.append("saved")
        price.refresh()
        assert node["price"] == "saved"


def test_a_read_extends_a_sliding_entry_after_a_save_that_keeps_its_ttl():
    with Node(listen=None, control=False, clock=(clock := FakeClock())) as node:
        carts = node.namespace("cart", ttl=300, sliding=True)
        carts.set("ada", 1)
        clock.tick(200)
        carts.set("ada", 2, if_present=True, keep_ttl=True)
        assert carts.get("ada") == 2
        assert carts.ttl("ada") >= 300


def test_a_clear_of_sessions_beats_a_save_after_a_long_partition():
    with MemoryCluster(2) as cluster:
        one, other = cluster
        for name in ("staff:1", "guests:1"):
            one.set(name, 0, tags=[name])
        assert cluster.converged()
        cluster.cut(*cluster)
        one.namespace("staff").clear()
        cluster.advance(90)
        for name in ("staff:1", "guests:1"):
            assert other.set(name, 1, tags=[name], if_present=True)
        cluster.heal()
        assert cluster.converged()
        assert one.get_many(["staff:1", "guests:1"]) == {"guests:1": 1}


def test_a_save_resets_a_counter():
    node = Node()
    node.incr("hits", 5)
    assert node.set("hits", 1, if_present=True)
    assert len(node) == 1  # a round trip, after which the replica has judged the write
    assert node.incr("hits") == 2


@pytest.mark.parametrize(("tags", "winner"), [(["session:1"], "later"), ([], "earlier")])
def test_in_a_noticed_partition_only_the_save_of_a_session_is_ordered_by_its_time(tags, winner):
    with MemoryCluster(2) as cluster:
        one, other = cluster
        one.set("session:1", "first", tags=tags)
        cluster.advance(5)
        cluster.cut(*cluster)
        cluster.advance(20)
        one.set("session:1", "earlier", tags=tags)
        cluster.advance(5)
        other.set("session:1", "later", tags=tags, if_present=True)
        cluster.heal()
        assert cluster.converged()
        assert one["session:1"] == winner


@pytest.mark.parametrize("is_out", [False, True])
def test_the_save_of_a_slow_host_loses_also_to_an_older_removal(monkeypatch, is_out):
    with MemoryCluster(2) as cluster:
        one, other = cluster
        one["cart:1"] = "old"
        cluster.advance(5)
        cluster.latency(2)
        one.delete("cart:1")
        cluster.advance(1.5)
        with monkeypatch.context() as patch:
            patch.setattr(other._assembly.state.cluster.in_sync, "is_out", is_out)
            assert other.set("cart:1", "new", if_present=True)
        assert cluster.converged()
        assert one.get("cart:1") == (None if is_out else "new")
        cluster.latency(0)


@pytest.mark.replica_only("it changes the map of the replica")
def test_a_save_that_cannot_be_dated_back_is_a_plain_write(monkeypatch):
    node = Node()
    node["cart:1"] = "old"
    monkeypatch.setattr(type(node._assembly.state.backend), "put_loaded", lambda *_, **__: None)
    assert node.set("cart:1", "new", if_present=True)
    assert node["cart:1"] == "new"
