"""`tests.memory`: many tests rely on its network and on its clock."""

import asyncio
import threading
import time

import pytest

from crdtcache import ConfigError
from tests.memory import MemoryCluster
from tests.waiting import aeventually, eventually


def linked(cluster):
    return [sum(peer.connected for peer in node.peers) for node in cluster]


def test_a_write_arrives_after_exactly_the_latency():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster, cluster.clock.exact():
        eu, us = cluster
        cluster.latency("80ms")
        eu["a"] = 1
        cluster.advance("79ms")
        assert "a" not in us
        cluster.advance("1ms")
        assert us["a"] == 1


def test_the_clock_stands_still_between_statements_and_all_timers_follow_it():
    with MemoryCluster(2, ttl=30) as cluster:
        one, other = cluster
        expired = []
        other.on("expired", call=lambda event: expired.append(event.key))
        with cluster.clock.exact():
            one["a"] = 1
            cluster.advance()
            assert one.ttl("a") == other.ttl("a") == 30
            cluster.advance(29)
            assert (other.ttl("a"), linked(cluster)) == (1, [1, 1])
        cluster.advance(2)
        assert other.wait_handled()
        assert expired == ["a"]


def test_no_time_passes_while_a_node_cannot_run():
    with MemoryCluster(2) as cluster, cluster.clock.exact():
        before = cluster.clock.reading()
        advancing = threading.Thread(target=cluster.advance, args=(10,))
        with cluster[0]._assembly.state.lock:
            advancing.start()
            advancing.join(0.05)
            assert cluster.clock.reading().wall_ms - before.wall_ms <= 100  # until its next timer
        advancing.join()
        assert cluster.clock.reading().wall_ms - before.wall_ms == 10_000
        assert linked(cluster) == [1, 1]


def test_the_timeout_of_a_call_is_measured_on_the_clock_of_the_cluster():
    with MemoryCluster(2) as cluster:
        one, _ = cluster
        cluster.latency("50ms")
        one["a"] = 1
        before = cluster.clock.reading()
        assert not one.wait_replicated(timeout=0.01).ok
        assert one.wait_replicated().ok
        assert cluster.clock.reading().wall_ms - before.wall_ms >= 100


@pytest.mark.thorough
def test_a_cut_loses_what_is_in_flight_and_repair_brings_it():
    with MemoryCluster(3, regions=["eu", "us"], secret="a made-up secret of this test") as cluster:
        eu, us, eu2 = cluster
        cluster.latency("50ms", "eu", "us")
        eu["a"] = 1
        cluster.advance("10ms")
        cluster.cut("eu", "us")
        assert not cluster.converged(20)
        assert ("a" in eu2, "a" in us, linked(cluster)) == (True, False, [1, 0, 1])
        cluster.heal()
        assert cluster.converged()
        assert us["a"] == 1


def test_a_node_that_was_closed_can_be_started_again():
    with MemoryCluster(3) as cluster:
        cluster[2].close()
        cluster[0]["a"] = 1
        assert cluster.converged()
        assert ("a" in cluster[2], linked(cluster)[:2]) == (False, [1, 1])
        cluster[2].start()
        assert cluster.converged()
        assert cluster[2]["a"] == 1


def test_waits_move_the_clock_also_in_an_event_loop():
    with MemoryCluster(2) as cluster:
        one, other = cluster
        cluster.latency("10ms")
        one["a"] = 1
        assert eventually(lambda: other.get("a")) == 1
        one["b"] = 2
        assert asyncio.run(aeventually(lambda: other.get("b"))) == 2


def test_nothing_is_left_behind_even_after_a_wrong_argument():
    system = time.clock_gettime
    with MemoryCluster(2) as cluster:
        pass
    with pytest.raises(ConfigError), MemoryCluster(2, ttl="soon"):
        pass
    assert not any(node.running for node in cluster)
    assert "cluster" not in [thread.name for thread in threading.enumerate()]
    assert time.clock_gettime is system


def test_eventually_names_the_last_result():
    with pytest.raises(AssertionError, match=r"still \[\] after 0 s"):
        eventually(list, 0)
