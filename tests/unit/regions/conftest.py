"""Clusters of three regions in memory, and a tap on their bytes."""

import pytest

from tests import memory_network
from tests.memory import MemoryCluster

ONE_WAY_S = {("eu", "us"): 0.04, ("us", "ap"): 0.06, ("eu", "ap"): 0.08}


@pytest.fixture
def world():
    """Makes a cluster whose nodes are dealt out to eu, us and ap in turn, with round trips of 80 to 160 ms."""
    clusters = []

    def make(count=3, **settings):
        cluster = MemoryCluster(count, regions=["eu", "us", "ap"], **settings).__enter__()
        clusters.append(cluster)
        for pair, delay_s in ONE_WAY_S.items():
            cluster.latency(delay_s, *pair)
        cluster.advance("3s")
        return cluster

    yield make
    for cluster in reversed(clusters):  # each restores the clock that it found
        cluster.__exit__(None, None, None)


@pytest.fixture
def tap(monkeypatch):
    """All bytes that nodes send from now on to another region, and within their own."""
    sent = {"between": bytearray(), "within": bytearray()}
    call, send = memory_network._Host.call, memory_network._Stream._send

    async def labelled(host, address, *rest):
        stream = await call(host, address, *rest)
        if not isinstance(stream, str):
            is_near = host._name[:2] == host._network._listeners[address].host[:2]  # as "eu-1" and "eu-2"
            stream.recording = stream.other.recording = sent["within" if is_near else "between"]
        return stream

    def recorded(stream, data):
        stream.recording += data
        send(stream, data)

    monkeypatch.setattr(memory_network._Host, "call", labelled)
    monkeypatch.setattr(memory_network._Stream, "_send", recorded)
    return sent
