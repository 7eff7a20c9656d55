"""A `set` that needs its key to exist is dated back, but it still ends the confirmed `add` that it has replaced."""

from tests.memory import MemoryCluster


def test_the_value_of_an_add_does_not_return_when_a_later_save_expires():
    with MemoryCluster(2) as cluster:
        first, second = cluster
        assert first.add("order", "open", ttl="1h", confirm="region")
        assert cluster.converged()
        assert second.set("order", "paid", ttl=2, if_present=True)
        assert cluster.converged()
        for _ in range(4):
            cluster.clock.tick(1)
            assert cluster.converged()
        assert first.get("order") is None
        assert first.add("order", "next", confirm="region")
