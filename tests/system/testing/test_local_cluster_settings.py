"""Each setting of a node works in a `LocalCluster` or is refused, and so is each fault."""

import pytest

from crdtcache import TLS, ConfigError, Node
from crdtcache.testing import LocalCluster
from tests.redis_servers import RedisServer
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("secret", "the secret of this test's cluster"),
        ("tls", TLS("node.crt", "node.key", "ca.crt")),
        ("follow", True),
        ("thread", False),
        ("one_copy_per_host", "process"),
    ],
)
def test_a_setting_that_cannot_work_is_refused_with_its_cause(setting, value):
    with pytest.raises(ConfigError, match=f"{setting}=.*because"), LocalCluster(2, **{setting: value}):
        pass


def test_a_fault_without_a_link_is_refused():
    with LocalCluster(2, regions=["eu"]) as cluster:
        for places in [("eu",), (0, "eu-1")]:
            with pytest.raises(ConfigError, match="no link"):
                cluster.cut(*places)
            with pytest.raises(ConfigError, match="no link"):
                cluster.latency(1, *places)


def test_nodes_that_share_a_replica_are_cut_off_only_together():
    with LocalCluster(4, regions=["eu", "us"], one_copy_per_host=True) as cluster:
        for places in [("eu-1", "eu-2"), ("eu-2",), ("eu-2", "us"), ("eu", "eu")]:
            with pytest.raises(ConfigError, match="eu-1 and eu-2 share a replica"):
                cluster.cut(*places)
        with pytest.raises(ConfigError, match="share a replica"):
            cluster.latency("50ms")
        cluster.cut("eu", "us")
        cluster[0].close(1)  # the cut also holds for the worker that takes over
        cluster[0].start()
        cluster[2]["price"] = 7
        eventually(lambda: "price" in cluster[0])
        assert not cluster.converged(1.5)
        assert [node.get("price") for node in cluster] == [7, None, 7, None]
        cluster.heal()
        assert cluster.converged(LIMIT_S)
        assert [node.get("price") for node in cluster] == [7] * 4


def test_each_node_has_a_disk_of_its_own(tmp_path):
    with LocalCluster(2, cluster="shop", path=tmp_path, durability="safe") as cluster:
        cluster.cut(0, 1)
        for node in cluster:
            node[node.name] = 1
        cluster[1].close(1)
        cluster[1].start()
        assert not cluster.converged(0.5)
        for node in cluster:
            node.close(1)
    for name, path in [("node-1", tmp_path), ("node-2", tmp_path / "node-2")]:
        with Node(listen=None, cluster="shop", path=path) as reopened:
            assert reopened.wait_ready(LIMIT_S)
            assert list(reopened) == [name]


def test_an_overflow_store_keeps_values_and_carries_no_write_across_a_cut():
    with RedisServer() as server, LocalCluster(2, maxsize=10, overflow=f"{server.url}?socket_timeout=60") as cluster:
        cluster.cut(0, 1)
        cluster[0].update(dict.fromkeys(range(30), "x" * 200))
        eventually(server.client.dbsize)
        assert [node.fetch(0) for node in cluster] == ["x" * 200, None]
        cluster.heal()
