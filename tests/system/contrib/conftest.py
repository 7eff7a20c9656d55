"""Two nodes that are 20 ms apart, and a node that is alone."""

import pytest

from crdtcache import Node
from crdtcache.testing import LocalCluster


@pytest.fixture(scope="module")
def nodes():
    with LocalCluster(2) as cluster:
        cluster.latency(0.02)
        yield cluster


@pytest.fixture
def cluster(nodes):
    nodes[0].clear()
    assert nodes.converged(60)
    return nodes


@pytest.fixture
def alone():
    with Node(listen=None, control=False, max_value_bytes=10_000) as node:
        yield node
