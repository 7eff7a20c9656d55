"""A Redis client that keeps what it has read must not keep a replaced value until its successor has come."""

from tests.system.server.support import Peer, door, hear


def test_a_tracking_client_is_notified_when_the_former_value_is_hidden():
    with door() as (cache, port), Peer(port, protocol=3) as reader:
        cache["a"] = "old"
        reader.ask("CLIENT", "TRACKING", "ON")
        assert reader.ask("GET", "a") == b"old"
        hear(cache, "a")
        assert reader.read() == [b"invalidate", [b"a"]]
        assert cache.get("a") is None
