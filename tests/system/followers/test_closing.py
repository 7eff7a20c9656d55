"""A closed follower keeps its entries, and serves none of them."""

from crdtcache.followers.connection import Connection
from tests.system.followers.support import led


def test_the_entries_stay_even_if_the_loop_runs_while_the_caller_closes(monkeypatch):
    with led() as (_, follower):
        follower["a"] = 1
        driver, close = follower._state.driver, Connection.close

        def close_after_the_loop(connection):
            driver._loop_sleep.wake()
            driver._ended.wait(0.3)
            return close(connection)

        monkeypatch.setattr(Connection, "close", close_after_the_loop)
        follower.close()
        assert ("a" in follower._state.backend.table.entries, follower.get("a")) == (True, None)
