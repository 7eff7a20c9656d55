"""A follower gets a value from the disk of its upstream with the answer to its first request."""

import pytest

from crdtcache import Node
from crdtcache.followers.protocol import upstream
from crdtcache.node import assembly_of
from crdtcache.process.files import RandomAccessFile
from tests.system.followers.support import address_of, eventually, following

pytestmark = pytest.mark.usefixtures("long_timeouts")

VALUES = {number: f"{number:0200}" for number in range(60)}
EVICTED = list(range(8))


@pytest.fixture
def replica(tmp_path, monkeypatch):
    monkeypatch.setattr(RandomAccessFile, "read_cached", RandomAccessFile.read)  # as some file systems cannot tell
    with Node(listen="127.0.0.1:0", control=False, path=tmp_path, maxsize=20) as node:
        node.update(VALUES)
        assembly_of(node).roles.disk.wait()
        assert not any(key in node for key in EVICTED)
        yield node


@pytest.fixture
def follower(replica):
    with following(address_of(replica)) as node:
        yield node


@pytest.fixture
def second_requests(monkeypatch):
    """The keys for whose values a follower has made a call of its own."""
    keys = []
    begin = upstream.FetchAtUpstream
    monkeypatch.setattr(upstream, "FetchAtUpstream", lambda *given: keys.append(given[1]) or begin(*given))
    return keys


def test_one_value_takes_one_request(follower, second_requests):
    assert [follower.fetch(key) for key in EVICTED] == [VALUES[key] for key in EVICTED]
    assert second_requests == []


def test_a_batch_brings_a_limited_number_of_values(follower, monkeypatch):
    monkeypatch.setattr(upstream, "_MOST_READ_BACK", 5)
    assert follower.get_many(EVICTED) == {key: VALUES[key] for key in EVICTED[:5]}


def test_a_value_that_the_page_cache_lacks_comes_with_a_second_request(follower, second_requests, monkeypatch):
    monkeypatch.setattr(RandomAccessFile, "read_cached", lambda *_: b"")
    assert (follower.get(0), follower.fetch(0), second_requests) == (None, VALUES[0], [0])


def test_the_disk_brings_back_nothing_that_was_removed_or_replaced(replica, follower):
    replica.delete(0)
    replica.set(1, "new")
    assert [follower.fetch(key) for key in range(3)] == [None, "new", VALUES[2]]
    replica.delete(2)
    eventually(lambda: follower.fetch(2) is None)
    replica.clear()
    assert follower.fetch(3) is None


def test_the_eviction_that_makes_room_is_an_event(replica, follower):
    evicted = []
    replica.on("evicted", call=evicted.append)
    assert follower.get(0) == VALUES[0]
    eventually(lambda: len(evicted) == 1)
