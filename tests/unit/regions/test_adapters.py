"""The lookups of the framework adapters: a plain one stays in the region, and that of a session goes further."""

from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib._shared.outages import USUAL, strictly
from crdtcache.node import assembly_of
from tests.unit.regions.test_misses import asked, evicted


def test_a_batch_asks_its_region_once_and_only_a_session_asks_the_others(world):
    cluster = world(4)
    eu, us, ap, neighbour = cluster
    adapter, keys = FirstUse(eu, timeout=0), [f"page:{number}" for number in range(10)]
    evicted(cluster, [*keys, "session"], but=[ap])
    with cluster.clock.exact():  # if time passed before the requests leave, the neighbour would count as slow
        adapter.request(keys)
        cluster.advance()
    assert [adapter.fetch(key, None) for key in keys] == [None] * 10
    cluster.advance("1s")
    assert (asked(neighbour), asked(us), asked(ap)) == (10, 0, 0)
    assert adapter.fetch("session", None) is None
    assert adapter.fetch("session", None, strictly(USUAL)) == "row"


def test_a_session_goes_on_waiting_if_the_replica_answers_only_for_a_moment(world, monkeypatch):
    node = world(4)[0]
    adapter, answers = FirstUse(node, timeout=0), iter([False, True, False])
    adapter.node().set("session", "row")
    monkeypatch.setattr(assembly_of(node).waiting.lookups, "is_sure", lambda strict: next(answers, True))
    assert adapter.fetch("session", None, strictly(USUAL)) == "row"
