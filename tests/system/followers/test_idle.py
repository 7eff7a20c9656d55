"""The loop of an idle follower sleeps until its next keepalive, and is woken for what other threads leave to it."""

import threading

from crdtcache.followers import driver
from crdtcache.followers.driver import FollowerDriver
from crdtcache.node import assembly_of
from crdtcache.runtime.views.at_upstream import AtUpstream
from tests.system.followers.support import eventually, led


def test_the_loop_stops_polling_once_its_upstream_has_answered(monkeypatch):
    pauses, sleep = [], FollowerDriver._sleep
    monkeypatch.setattr(FollowerDriver, "_sleep", lambda loop, on, s: pauses.append(s) or sleep(loop, on, s))
    with led():
        eventually(lambda: max(pauses, default=0) > driver._POLL_S)


def test_a_lookup_that_reads_a_notice_for_the_loop_wakes_it(monkeypatch):
    with led() as (replica, follower):
        connection, woken = assembly_of(follower).roles.connection, []
        monkeypatch.setattr(connection, "wake_loop", lambda: woken.append(True))
        is_held, released = threading.Event(), threading.Event()
        follower._state.driver.soon(lambda: is_held.set() or released.wait(60))
        try:
            eventually(is_held.is_set)
            with replica._state.lock:
                assembly_of(replica).roles.upstream.retire()
            eventually(lambda: connection.exchange() or connection.upstream_link.retiring)
        finally:
            released.set()
        assert woken


def test_a_known_miss_needs_no_connection_and_ends_with_a_write(monkeypatch):
    asked, ask = [], AtUpstream.ask
    monkeypatch.setattr(AtUpstream, "ask", lambda line, key, **how: asked.append(key) or ask(line, key, **how))

    def misses_without_asking():
        asked.clear()
        return follower.fetch("revoked") is None and not asked

    with led() as (replica, follower):
        eventually(misses_without_asking)
        replica["revoked"] = True
        eventually(lambda: follower.fetch("revoked"))
