"""The clocks of the system: a suspended machine is one whose process stood still, not one whose clock was set."""

from __future__ import annotations

import time

import pytest

from crdtcache.node import Node
from crdtcache.process import clocks


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="no clock tells of suspensions here")
def test_entries_that_expired_while_the_machine_was_suspended_are_gone_at_once(monkeypatch):
    """They were served until a peer had confirmed the time: for an hour or more, if the last peer had just died."""
    hour_ns, boot, wall = 3_600_000_000_000, time.clock_gettime_ns, time.time_ns
    with Node(listen="127.0.0.1:0") as peer, Node([peer.status()["address"]], listen="127.0.0.1:0") as node:
        assert node.wait_ready()
        while not node._parts.roles.replica.correction.holds:
            time.sleep(0.01)
        node.set("brief", 1, ttl=60)
        node["lasting"] = 1
        peer._life.driver.soon(lambda: time.sleep(1))  # it does not answer for a moment
        suspended = {time.CLOCK_BOOTTIME: hour_ns}
        monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: boot(clock) + suspended.get(clock, 0))
        monkeypatch.setattr(time, "time_ns", lambda: wall() + hour_ns)
        assert node.get("brief") is None
        assert node["lasting"] == 1
        assert node.status()["conditions"] == []


def test_no_thread_sees_a_suspension_before_its_time_is_added(monkeypatch):
    """To a thread that read the clocks at that moment, the clock had been set by hours, and then back again."""
    hour_ns, wall, suspended = 3_600_000_000_000, time.time_ns, clocks.suspended_ns
    clock, seen = clocks.SystemClock(), []

    def look() -> int:
        monkeypatch.setattr(clocks, "suspended_ns", lambda: suspended() + hour_ns)
        seen.append(clock.reading())  # in another thread
        return suspended() + hour_ns

    before = clock.reading()
    monkeypatch.setattr(clocks, "suspended_ns", look)
    monkeypatch.setattr(time, "time_ns", lambda: wall() + hour_ns)
    clock.reading()
    assert seen[0].mono_ns - before.mono_ns >= hour_ns
