"""A clear leaves the lock of a worker, also if the worker's release is on its way."""

import pytest

from crdtcache.cache.locks.lock_entry import LockEntry
from tests.system.followers.support import led


@pytest.mark.parametrize("clears", [1, 3])
def test_a_release_that_crosses_a_clear_frees_the_lock(monkeypatch, clears):
    with led() as (replica, follower):
        end = LockEntry._end

        def end_during_clears(entry, grant):
            with replica._state.lock:  # so the follower hears of no clear before it has released
                for _ in range(clears):
                    replica._state.backend.clear(replica._state.clock.reading())
                return end(entry, grant)

        with monkeypatch.context() as patch, follower.lock("report", ttl=None):
            patch.setattr(LockEntry, "_end", end_during_clears)
        assert follower.wait_replicated(timeout=30).ok
        assert "__lock__:report" not in replica
