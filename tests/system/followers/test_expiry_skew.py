"""A mirror follows the expiries of its replica, even if the clock of its own process is a little off."""

import pytest

from crdtcache import Node
from crdtcache.testing import FakeClock
from tests.backends import LONG_LEASE, await_late_answers
from tests.system.followers.support import Worker, address_of, eventually, following

pytestmark = pytest.mark.slow

# A worker does not follow a small correction of its replica's clock. Here each counts as small, so no test needs haste.
SKEW = """
from crdtcache.followers.protocol import stream_and_lease
stream_and_lease.slow_clock_ms = lambda _: 10**9
correction = cache._state.clock._correction
correction.state = (correction.state[0], correction.ms + {ms})
"""
ROUTES = "routes = cache.namespace('route', pin=True)"
MIRROR = "table = routes.mirror().__enter__()"


def run(process, code):
    assert process(f"exec({code!r}, globals())") is None


@pytest.fixture
def processes(host):
    """A replica and its worker. The replica has a peer, so it keeps an expired entry for a while."""
    with (
        Node(listen="127.0.0.1:0", control=False) as peer,
        Worker(host, address_of(peer)) as replica,
        Worker(host, replica.address) as worker,
    ):
        for each in replica, worker:
            assert each("cache.wait_ready(60)")
            run(each, ROUTES)
        yield replica, worker


def test_a_worker_that_is_behind_drops_an_expired_value(processes):
    replica, worker = processes
    run(worker, MIRROR)
    run(worker, "routes.set('/cached', 1); routes.incr('/counter')")
    run(replica, "routes.set('/shared', 1)")
    assert worker("cache.wait_replicated(to='region', timeout=30).ok")
    keys = ["/cached", "/counter", "/shared"]
    eventually(lambda: worker("sorted(table)") == keys)
    run(worker, SKEW.format(ms=-100_000))
    run(replica, f"for key in {keys}: routes.touch(key, 0.05)")
    eventually(lambda: worker("dict(table)") == {})
    assert worker("routes.get('/cached')") is None


def test_a_worker_that_is_ahead_keeps_a_value_that_is_extended_in_time(processes):
    replica, worker = processes
    run(worker, MIRROR)
    run(worker, SKEW.format(ms=200_000))
    run(replica, "routes.set('/extended', 1, ttl=100); routes.set('/later', 1)")
    eventually(lambda: worker("'/later' in table"))
    run(replica, "routes.touch('/extended', 1_000); routes.delete('/later')")
    eventually(lambda: worker("'/later' not in table"))
    assert worker("dict(table)") == {"/extended": 1}


@pytest.mark.parametrize("skew_s", [-0.2, 0.2])
def test_a_follower_of_another_host_drops_an_expired_value(monkeypatch, skew_s):
    await_late_answers(monkeypatch)
    monkeypatch.setattr("crdtcache.core.map.expiry.drop_unshared", lambda *_: None)  # as if the replica had a peer
    clock = FakeClock(1_800_000_000)
    own = FakeClock(1_800_000_000)
    with (
        Node(listen="127.0.0.1:0", control=False, clock=clock, tuning=LONG_LEASE) as replica,
        following(address_of(replica), clock=own, tuning=LONG_LEASE) as follower,
    ):
        replica.namespace("route", pin=True).set("/a", "up", ttl=0.25)
        with follower.namespace("route", pin=True).mirror() as table:
            assert table == {"/a": "up"}
            own.tick(0.25 + skew_s)
            clock.tick(0.25)
            eventually(lambda: not table)
