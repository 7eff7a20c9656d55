"""Each kind of write passes the methods that the contributor's guide names for it."""

from __future__ import annotations

import re

import pytest

from crdtcache import Node
from crdtcache.core.batched_writes import Batches
from crdtcache.core.follower_relay import FollowerRelay
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.core.operations import Operations
from crdtcache.followers.protocol.follower import Follower
from tests.pages import PAGES
from tests.system.followers.support import address_of
from tests.waiting import LIMIT_S

CLASSES = {each.__name__: each for each in (Batches, Follower, FollowerRelay, LWWMap, Operations)}
WRITES = {
    "`set`": lambda cache: cache.set("a", 1),
    "`set_many`": lambda cache: cache.set_many({f"b:{n}": n for n in range(100)}),
    "`set` with a pin": lambda cache: cache.set("c", 1, ttl=60, pin=True),
    "a loaded value": lambda cache: cache.get_or_set("d", list),
    "`touch`": lambda cache: cache.touch("a", 60),
    "`incr`": lambda cache: cache.incr("e"),
    "`delete`": lambda cache: cache.delete("a"),
    "the clear of a namespace": lambda cache: cache.namespace("b").clear(),
    "`clear`": lambda cache: cache.clear(),
}


def paths():
    """For each write in the guide's table, the methods in each of its three columns."""
    section = PAGES["docs/contributing.md"].split("### A rule for writes")[1].split("###")[0]
    rows = [line.split("|")[1:-1] for line in section.splitlines() if line.startswith("|")][2:]
    return {write.strip(): [set(re.findall(r"`(\w+\.\w+)`", cell)) for cell in cells] for write, *cells in rows}


@pytest.fixture
def passed(monkeypatch):
    names = set()

    def watch(name):
        owner, method = name.split(".")
        plain = getattr(CLASSES[owner], method)
        monkeypatch.setattr(CLASSES[owner], method, lambda *args, **kwargs: names.add(name) or plain(*args, **kwargs))

    for name in {name for cells in paths().values() for cell in cells for name in cell}:
        watch(name)
    return names


def test_the_writes_of_a_worker(passed):
    with Node(listen="127.0.0.1:0") as replica, Node(follow=True, peers=[address_of(replica)]) as worker:
        assert worker.wait_ready(LIMIT_S)
        for write, (in_worker, in_replica, _) in paths().items():
            passed.clear()
            WRITES[write](worker)
            assert worker.wait_replicated(timeout=LIMIT_S)
            assert passed & in_worker, write
            assert passed & in_replica, write


def test_the_own_writes_of_a_replica(passed):
    replica = Node()
    assert paths().keys() == WRITES.keys()
    for write, (*_, own) in paths().items():
        passed.clear()
        WRITES[write](replica)
        replica.stats()  # ends the batch of the C code
        assert passed & own, write
