"""A lookup does not take a session for ended because its tag comes late, or its value is evicted again at once."""

import pytest

from crdtcache import Node
from crdtcache.cache.tags import TaggedHits
from crdtcache.config.times_and_sizes import MISSING
from crdtcache.contrib.sessions import Sessions
from crdtcache.core.entry import LIVE, STATE
from crdtcache.core.map.eviction import MOST_REFETCHES
from crdtcache.core.persistence import Persistence
from crdtcache.followers.protocol.value_fetches import FetchAtUpstream
from crdtcache.node import assembly_of
from crdtcache.runtime.views.at_upstream import AtUpstream
from crdtcache.storage.value_log.reader_thread import DiskValues
from tests.system.followers.support import address_of, following

pytestmark = pytest.mark.usefixtures("long_timeouts")

OFTEN = 3 * MOST_REFETCHES


@pytest.fixture
def replica(tmp_path):
    with Node(listen="127.0.0.1:0", control=False, path=tmp_path) as node:
        yield node


@pytest.fixture
def token(replica):
    return Sessions(replica).log_in(7)


@pytest.fixture
def evict(replica, token, monkeypatch):
    """Evicts the session at the replica, from whose disk only a fetch then brings it back."""
    parts = assembly_of(replica)
    [key] = [key for key in replica if key.startswith("session")]
    monkeypatch.setattr(DiskValues, "read_cached", lambda *_: False)
    parts.state.read_now = None

    def evict():
        with parts.state.lock:
            if parts.state.table.entries[key][STATE] == LIVE:
                parts.state.backend.evict(key, parts.state.clock.reading())

    evict()
    return evict


def at_first(monkeypatch, owner, name, times, change):
    """Pass the first results of a method through `change`. Returns a list that is empty after that."""
    method = getattr(owner, name)
    left = [change] * times

    def changed(*arguments, **options):
        result = method(*arguments, **options)
        return left.pop()(result) if left else result

    monkeypatch.setattr(owner, name, changed)
    return left


def test_a_session_is_found_although_its_tags_were_missing_at_first(replica, token, monkeypatch):
    left = at_first(monkeypatch, TaggedHits, "open", 2, lambda _: MISSING)
    with following(address_of(replica)) as follower:
        assert Sessions(follower).get(token) == {"user": 7}
    assert left == []


def test_a_session_is_found_although_the_replica_does_not_answer_for_its_tags_for_long(replica, token, monkeypatch):
    left = at_first(monkeypatch, TaggedHits, "open", OFTEN, lambda _: MISSING)
    with following(address_of(replica)) as follower:
        monkeypatch.setattr(AtUpstream, "is_unanswered", lambda *_: bool(left))
        assert Sessions(follower).get(token) == {"user": 7}
    assert left == []


@pytest.mark.parametrize("role", ["replica", "follower"])
def test_a_session_is_found_although_it_is_evicted_as_soon_as_it_is_back(replica, token, evict, role, monkeypatch):
    with following(address_of(replica)) as follower:
        left = at_first(monkeypatch, Persistence, "take_back", OFTEN, lambda found: evict() or found)
        assert Sessions(follower if role == "follower" else replica).get(token) == {"user": 7}
    assert left == []


def test_a_session_is_found_although_it_is_evicted_between_the_reply_and_the_report(replica, token, evict, monkeypatch):
    with following(address_of(replica)) as follower:
        left = at_first(monkeypatch, FetchAtUpstream, "result", OFTEN, lambda reply: evict() or reply)
        assert Sessions(follower).get(token) == {"user": 7}
    assert left == []
