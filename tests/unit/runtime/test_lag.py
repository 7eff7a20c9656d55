"""What the callers and operators of two regions see while the connection between them is too slow."""

import os

import pytest

from crdtcache.core.spread.flow_control import Window
from crdtcache.server.http.metrics import exposition
from tests.memory import MemoryCluster


@pytest.fixture
def cluster(monkeypatch):
    """Two regions between which about 50 kB a second cross, until `monkeypatch.undo()`."""
    monkeypatch.setattr(Window, "full", property(lambda self: self.size and self._sent - self._arrived > 2_000))
    monkeypatch.setattr(Window, "frame_bytes", lambda self: 4_000)
    with MemoryCluster(2, regions=["eu", "ap"]) as cluster:
        cluster.latency("80ms")
        yield cluster


def test_a_backlog_is_a_condition_on_both_sides_until_it_ends(cluster, monkeypatch):
    eu, ap = cluster
    with cluster.clock.exact():  # the write window reads the time
        eu.update({number: os.urandom(3_000) for number in range(400)})
        cluster.advance("9s")
        assert eu.status()["conditions"] == ap.status()["conditions"] == []
        cluster.advance("3s")
        [sending], [receiving] = eu.status()["conditions"], ap.status()["conditions"]
        assert sending == f"writes for {ap.name} in ap wait to be sent, the oldest for 12 s"
        assert receiving.startswith(f"writes of {eu.name} in eu arrive late: this node is 1")
        assert f'crdtcache_send_lag_seconds{{node="{eu.name}",region="ap"}} 12\n' in exposition([eu.status()])
    assert ap.status()["regions"]["eu"]["lag_ms"] > 10_000
    assert ap.status()["ready"]
    with cluster.clock.exact():
        assert eu.peers[0].send_lag_ms == eu.status()["peers"][0]["send_lag_ms"] > 10_000
    assert len(eu.peers[0]) == 10  # programs unpack it
    monkeypatch.undo()
    cluster.advance("5s")
    assert len(ap) == 400
    assert eu.status()["conditions"] == ap.status()["conditions"] == []


def test_a_subscriber_gets_one_event_with_the_value_of_an_overtaken_write(cluster):
    (eu, ap), events = cluster, []
    eu["price"] = "old"
    cluster.advance("1s")
    with ap.on(prefix="price", call=events.append):
        eu.update({number: os.urandom(3_000) for number in range(60)} | {"price": "new" * 100})
        cluster.advance("1s")
        assert ap.get("price") is None
        cluster.advance("5s")
        assert ap.wait_handled()
    assert [(event.kind, event.old, event.value) for event in events] == [("set", "old", "new" * 100)]


def test_inspect_says_that_an_overtaken_value_is_on_its_way(cluster):
    eu, ap = cluster
    eu.update({number: os.urandom(3_000) for number in range(60)} | {"price": "new" * 100})
    cluster.advance("1s")
    assert ap.inspect("price").startswith("'price' is on its way")
    cluster.advance("5s")
    assert ap.inspect("price").startswith("'price' is here")


def test_a_ready_node_does_not_wait_for_a_backlog(cluster):
    eu, ap = cluster
    eu.update({number: os.urandom(3_000) for number in range(200)})
    cluster.advance("1s")
    assert ap.wait_ready(timeout=0)
    assert not ap.wait_ready(timeout=0, min_peers=1)
    assert len(ap) < 200


def test_a_batch_leaves_in_one_delta():
    with MemoryCluster(2) as cluster:
        node = cluster[0]
        items = {str(number): number for number in range(80)}  # a marker of the write window would add a delta
        for write in (node.set_many, node.update, node.namespace("n").update):
            before = node.stats()["slices_made"]
            write(items)
            cluster.advance()
            assert node.stats()["slices_made"] == before + 1
