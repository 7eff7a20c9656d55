"""An election waits until a silent member must have noticed its pause, and grants no lock that has expired since."""

import inspect

import pytest

from crdtcache import LockError, Namespace, Node
from crdtcache.cache.interfaces.cluster_view import Readiness, Terms
from crdtcache.core.members.pauses import PAUSE_NS
from crdtcache.timeouts import TIMEOUTS
from tests.memory import MemoryCluster


def test_every_election_waits_longer_than_a_pause_that_goes_unnoticed():
    calls = Node.add, Node.aadd, Namespace.add, Namespace.aadd
    assert {inspect.signature(call).parameters["timeout"].default for call in calls} == {TIMEOUTS.election_s}
    assert TIMEOUTS.election_s > PAUSE_NS / 1e9


def test_an_election_does_not_skip_a_member_that_only_a_short_wait_has_found_stalled(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "election_s", 0.5)
    with MemoryCluster(2) as cluster:
        cluster.latency("10s")
        cluster[0]["a"] = 1
        began = cluster.clock.current_time()
        assert not cluster[0].wait_replicated(to="region", timeout=0.05, skip_stalled=True)
        with cluster[0].lock("first"):
            assert cluster.clock.current_time() - began >= 0.5
        began = cluster.clock.current_time()
        with cluster[0].lock("second"):
            assert cluster.clock.current_time() - began < 0.5


def test_a_lock_that_expires_during_its_election_is_taken_again(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "election_s", 0.5)
    with MemoryCluster(2) as cluster:
        cluster.latency("10s")
        with cluster[0].lock("a", ttl=0.4, timeout=0) as held:
            assert held.owned()


def test_a_ttl_below_the_round_trip_is_an_error():
    with MemoryCluster(2) as cluster:
        cluster.latency("20ms")
        with pytest.raises(LockError, match="too short"), cluster[0].lock("a", ttl=0.01):
            pytest.fail("it has expired")


def test_a_node_that_is_paused_after_its_proposal_does_not_win(monkeypatch):
    with MemoryCluster(2) as cluster:
        cluster.latency("10s")
        view = cluster[0]._assembly.state.cluster
        election = view.elect("a", "mine", 0, 2.0, Terms())
        monkeypatch.setattr(view, "readiness", lambda: Readiness.PAUSED)
        assert not election.result()
        assert "a" not in cluster[0]


def test_an_election_does_not_wait_for_a_member_that_nobody_has_heard_for_longer():
    with MemoryCluster(3) as cluster:
        cluster.cut(cluster[2])
        cluster.advance("5s")
        began = cluster.clock.current_time()
        with cluster[0].lock("a"):
            assert cluster.clock.current_time() - began < TIMEOUTS.election_s / 2


def test_a_release_that_arrives_late_leaves_the_lock_of_another_region_alone():
    with MemoryCluster(3, regions=["us", "eu", "eu"]) as cluster:
        us, eu, neighbour = cluster
        cluster.cut(us)
        with us.lock("a"):
            cluster.advance("10ms")
        with eu.lock("a", ttl="1h") as held:
            cluster.heal()
            assert cluster.converged()
            assert held.owned()
            with pytest.raises(LockError), neighbour.lock("a", timeout=0):
                pytest.fail("two holders in one region")


@pytest.mark.parametrize(("value", "pin"), [({"name": "Ada"}, False), ("0f" * 16, False), ("text", True)])
def test_a_lock_and_a_value_may_have_the_same_name(value, pin):
    cache = Node(listen=None)
    with cache.lock("a", timeout=0):
        assert "a" not in cache
    cache.set("a", value, ttl=60, pin=pin)
    with cache.lock("a", timeout=0):
        assert cache["a"] == value


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("cut_s", [0, 3])
@pytest.mark.parametrize("caller", [0, 1])
def test_an_election_waits_again_for_a_member_without_a_link_that_is_back(caller, cut_s):
    with MemoryCluster(3) as cluster:
        cluster.cut(0, 1)
        cluster.advance(5)
        cluster.cut(0, 2)
        assert cluster[caller].add("in the cut", True, confirm="region")
        cluster.advance(cut_s)
        cluster.heal(0, 2)
        cluster.advance(6)
        cluster.latency("20ms")
        assert cluster[caller].add("after it", True, confirm="region")
        assert "after it" in cluster[1 - caller]
        assert not cluster[caller]._assembly.state.cluster._stalled
