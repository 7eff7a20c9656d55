"""A follower repeats its recent writes to a new upstream. Only a new clear may cross. Rule: "crossed changes" (A6)."""

import pytest

from crdtcache.core.follower_relay import Record
from crdtcache.core.order import stamp_at
from crdtcache.node import assembly_of
from tests.memory import MemoryCluster

FOLLOWER = 77


@pytest.mark.parametrize(("is_known", "expected"), [(True, "Ada"), (False, None)], ids=["repeated", "new"])
def test_a_clear_of_a_follower_ends_a_later_tag_only_if_it_is_new(is_known, expected):
    def hand_over_clear(node):
        relay = assembly_of(node).roles.replica.relay
        assert relay.write(clear, cluster.clock.reading())
        relay.finish(cluster.clock.reading())
        node.set("other", 1)  # wakes the sender
        cluster.advance(0.05)

    with MemoryCluster(2) as cluster:
        former_upstream, upstream = cluster
        upstream.get_or_set("other", int)  # only a replica that loads looks for crossings
        cluster.advance(2)
        clear = Record(FOLLOWER, 0, stamp_at(cluster.clock.reading().wall_ms), None, None)
        if is_known:
            hand_over_clear(former_upstream)
        cluster.advance(0.05)
        upstream.set("name", "Grace", tags=["team"])
        upstream.invalidate_tags("team")
        upstream.set("name", "Ada", tags=["team"])
        upstream.set("untagged", "kept")
        hand_over_clear(upstream)
        assert cluster.converged()
        assert [node.get("name") for node in cluster] == [expected, expected]
        assert [node.get("untagged") for node in cluster] == ["kept", "kept"]
