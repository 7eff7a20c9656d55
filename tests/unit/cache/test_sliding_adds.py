"""With peers, an `add` is dated back as a load is. A sliding read must still tell the two apart."""

import pytest

from tests.memory import MemoryCluster

WRITES = {
    "add": (lambda carts: carts.add("a", "tea", ttl=60), True),
    "if_absent": (lambda carts: carts.set("a", "tea", ttl=60, if_absent=True), True),
    "load": (lambda carts: carts.get_or_set("a", lambda: "tea", ttl=60), False),
}


@pytest.mark.parametrize(("write", "is_extended"), WRITES.values(), ids=WRITES)
def test_a_read_extends_an_added_value_and_no_short_result(write, is_extended):
    with MemoryCluster(2) as cluster:
        here, there = (node.namespace("cart", ttl=600, sliding=True) for node in cluster)
        write(here)
        assert cluster.converged()
        assert there.get("a") == "tea"
        cluster.advance(61)
        assert ["a" in here, "a" in there] == [is_extended] * 2
