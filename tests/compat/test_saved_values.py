"""A value from `put` ends when release 0.8.0 invalidates a tag that its function would add."""

from __future__ import annotations

import pytest

from crdtcache import Node
from tests.compat.conftest import unpacked
from tests.compat.service import running
from tests.system.followers.support import address_of
from tests.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def release(tmp_path_factory):
    return unpacked("0.8.0", tmp_path_factory)


def badge_of(cache, name="badge"):
    return cache.cached(key=name)(lambda: cache.add_tags("levels") or "tin")


@pytest.mark.parametrize("follow", [False, True])
def test_an_old_peer_or_follower_invalidates(release, follow):
    with (
        Node(listen="127.0.0.1:0") as replica,
        Node([address_of(replica)], listen="127.0.0.1:0", region="far") as peer,
        Node([address_of(replica)], follow=True) as worker,
        running(release, peers=[address_of(replica)], follow=follow) as old,
    ):
        assert peer.wait_ready(20)
        assert worker.wait_ready(20)
        assert old("node.wait_ready(20)")
        badges = [badge_of(replica, "ada"), badge_of(worker, "bob"), badge_of(peer, "cy")]
        for badge in badges:
            badge.put("gold")
            assert badge() == "gold"
        old("node.invalidate_tags('levels')")
        eventually(lambda: [badge() for badge in badges] == ["tin", "tin", "tin"])


@pytest.mark.parametrize("role", [{"follow": True}, {"listen": "127.0.0.1:0"}], ids=["follower", "replica"])
def test_a_new_node_joins_after_the_invalidation(release, role):
    with running(release) as old:
        old("[node.writes('badge')(lambda: 'gold')(), node.invalidate_tags('levels')]")
        with Node([old("node.status()['address']")], **role) as new:
            eventually(lambda: new.wait_ready(20) and new.get("badge") == "gold")
            assert badge_of(new)() == "tin"


def test_a_new_node_opens_the_folder_after_the_invalidation(release, tmp_path):
    with running(release, path=str(tmp_path)) as old:
        old("[node.writes('badge')(lambda: 'gold')(), node.invalidate_tags('levels'), node.close()]")
    with Node(path=tmp_path) as new:
        assert new["badge"] == "gold"
        assert badge_of(new)() == "tin"
