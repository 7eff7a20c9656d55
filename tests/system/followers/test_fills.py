"""A follower that gets no answer for the key of a fill leaves the decision to its replica."""

import pytest

from tests.system.followers.support import led
from tests.unit.loading.test_fills import elsewhere, request


def test_a_silent_replica_still_lets_only_the_delete_win():
    with led() as (replica, follower):
        with request():
            assert not follower.get_many(["deleted", "kept"])
            elsewhere(replica.delete, "deleted")
            with replica._state.lock:
                elsewhere(follower.namespace("other").clear)  # so that it cannot tell what it has forgotten
                follower.evict("deleted")
                follower.evict("kept")
                follower.set_many({"deleted": "old", "kept": "row"})
        assert follower.wait_replicated(timeout=30).ok
        assert dict(replica) == {"kept": "row"}


def test_a_fill_with_tags_is_dropped_while_the_replica_is_silent():
    with led() as (replica, follower):
        with request():
            assert not follower.get_many(["roster", "plain"])
            elsewhere(replica.invalidate_tags, "team")
            with replica._state.lock:
                follower.set("roster", "old", tags=["team"])
                follower.set("plain", "row")
        assert follower.wait_replicated(timeout=30).ok
        assert dict(replica) == {"plain": "row"}


@pytest.mark.parametrize("was_deleted_before", [False, True])
def test_the_short_path_stores_a_fill_only_if_its_key_was_not_removed(was_deleted_before):
    keys = ["calm", "deleted", "replaced"]
    with led() as (replica, follower):
        replica.delete_many(keys if was_deleted_before else [])
        assert follower.wait_replicated(timeout=30).ok
        with request():
            assert [follower.get(key) for key in keys] == [None] * 3
            elsewhere(follower.delete, "deleted")
            elsewhere(follower.set, "replaced", "theirs")
            assert [follower.set(key, "row") is not None for key in keys] == [True, False, True]
        assert follower.wait_replicated(timeout=30).ok
        assert dict(replica) == {"calm": "row", "replaced": "row"}
