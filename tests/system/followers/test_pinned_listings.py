"""The questions that a follower asks its replica to list a pinned namespace, and to learn whether a pin has room."""

import pytest

from crdtcache import NoAnswer, Node, ValueTooLarge
from crdtcache.core.entry import DEAD, STATE
from crdtcache.core.map import forgetting
from crdtcache.core.wire import replica_calls
from crdtcache.loading.namespaces.whole_reads import WholeReads
from tests.backends import await_late_answers
from tests.system.followers.support import address_of, following
from tests.unit.loading.test_pinned_namespaces import fill
from tests.waiting import eventually

pytestmark = pytest.mark.quick

ROUTES = {f"/{number}": number for number in range(30)}


@pytest.fixture
def nodes(monkeypatch):
    """A replica and its follower."""
    await_late_answers(monkeypatch)
    with Node(listen="127.0.0.1:0", control=False, maxsize=100) as replica, following(address_of(replica)) as follower:
        yield replica, follower


def routes_of(node):
    return node.namespace("route", pin=True)


@pytest.mark.parametrize(("count", "single"), [(3, 3), (30, 0)])
def test_only_a_few_values_are_looked_up_one_by_one(nodes, monkeypatch, count, single):
    replica, follower = nodes
    values = dict([*ROUTES.items()][:count])
    routes_of(replica).update(values)
    entry = WholeReads.entry
    looked_up = []
    monkeypatch.setattr(WholeReads, "entry", lambda reads, key: looked_up.append(key) or entry(reads, key))
    assert dict(routes_of(follower).items()) == values
    assert len(looked_up) == single
    with routes_of(follower).mirror() as table:
        assert table == values
    assert len(looked_up) == 2 * single


def test_the_keys_that_change_during_a_listing_are_asked_for_together(nodes, monkeypatch):
    replica, follower = nodes
    replica["route:/evicted"] = "written without a pin"
    routes_of(replica).update(ROUTES)
    routes = routes_of(follower)
    items = iter(routes.items())
    routes_of(replica).delete_many(["/0", "/1"])
    assert replica.evict("route:/evicted")
    reader = type(routes._reads.reader)
    prefetch = reader.prefetch
    batches = []
    monkeypatch.setattr(reader, "prefetch", lambda own, keys: batches.append([*keys]) or prefetch(own, batches[-1]))
    listed = {}
    with pytest.raises(NoAnswer, match="/evicted"):
        listed.update(items)
    assert listed == dict([*ROUTES.items()][2:])
    assert sorted(batches[0]) == ["route:/0", "route:/1", "route:/evicted"]


def test_a_batch_of_too_many_small_pins_is_refused(nodes):
    replica, follower = nodes
    with pytest.raises(ValueTooLarge, match="and 79 more cannot be pinned"):
        routes_of(follower).update(dict.fromkeys(range(80), 1))
    assert len(routes_of(replica)) == 0


# Only for a rolling upgrade with 0.15.0
def test_a_replica_that_judges_no_batch_still_refuses_a_pin_without_room(nodes, monkeypatch):
    replica, follower = nodes
    monkeypatch.setattr(replica_calls, "admits_pins", lambda *_: replica_calls.ReplicaCall("of a later release"))
    fill(routes_of(replica))
    with pytest.raises(ValueTooLarge, match=r"^'route:/a' cannot be pinned"):
        routes_of(replica)["/a"] = 1
    with pytest.raises(ValueTooLarge, match="cannot be pinned"):
        routes_of(follower).update({"/a": 1, "/b": 1})


@pytest.mark.parametrize("remove", [lambda routes: routes.remove("/0"), lambda routes: routes.delete_many(["/0"])])
def test_a_mirror_drops_a_key_whose_delete_overtakes_the_clean_up_of_a_clear(nodes, monkeypatch, remove):
    replica, follower = nodes
    routes_of(replica).update(ROUTES)
    routes = routes_of(follower)
    clear_step = forgetting.clear_step

    def step_after_the_delete(lwwmap, reading):
        lwwmap.hide_cleared()
        entry = lwwmap.table.entries.get("route:/0")
        if entry is None or entry[STATE] == DEAD:
            clear_step(lwwmap, reading)

    monkeypatch.setattr(forgetting, "clear_step", step_after_the_delete)
    with routes.mirror() as table:
        routes.clear()
        remove(routes)
        eventually(lambda: not table)
