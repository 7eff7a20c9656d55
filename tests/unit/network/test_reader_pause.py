"""A link pauses after frames that took long and changed nothing, but only briefly."""

from crdtcache import Tuning
from crdtcache.core.replica import Replica
from tests.memory import MemoryCluster


def test_a_suspension_in_the_middle_of_a_frame_does_not_silence_the_link_for_as_long_again(monkeypatch):
    receive, suspensions_ns = Replica.receive, [20 * 10**9]

    def suspended(*arguments):
        cluster.clock._ns += suspensions_ns.pop() if suspensions_ns else 0
        return receive(*arguments)

    with MemoryCluster(2, tuning=Tuning(silent_ms=120_000, suspect_ms=120_000)) as cluster:
        monkeypatch.setattr(Replica, "receive", suspended)
        cluster.advance("2s")  # a keepalive comes
        assert not suspensions_ns
        for node in cluster:
            node[node.name] = 1
        assert cluster.converged(3)
