"""Listings and mirrors whose values are evicted or out of reach. The tests take the steps of the mirror's thread."""

import pytest

from crdtcache import MISSING, NoAnswer, Node, StateError
from crdtcache.cache.events.event import Event
from crdtcache.core.entry import GHOST, STATE
from crdtcache.loading.namespaces import mirroring
from crdtcache.timeouts import TIMEOUTS
from tests.memory import MemoryCluster


@pytest.fixture
def cache():
    return Node()


def test_a_value_that_was_lost_before_the_declaration_raises_until_it_is_deleted(cache):
    cache["route:lost"] = "up"
    routes = cache.namespace("route", pin=True)
    routes["kept"] = "up"
    assert cache.evict("route:lost")
    for read in lambda: dict(routes.items()), lambda: routes["lost"], routes.mirror()._open:
        with pytest.raises(NoAnswer, match="write or delete the key"):
            read()
    assert sorted(routes) == ["kept", "lost"]
    routes.delete("lost")
    assert dict(routes.items()) == {"kept": "up"}
    with pytest.raises(KeyError):
        routes["lost"]


def test_the_items_contain_only_a_present_key_with_its_value(cache, caplog):
    routes = cache.namespace("route", pin=True)
    routes["a"] = "up"
    routes.incr("hits")
    items = routes.items()
    assert [each in items for each in [("a", "up"), ("a", "down"), ("b", MISSING)]] == [True, False, False]
    assert dict(items) == {"a": "up", "hits": 1}
    assert "without a pin" not in caplog.text


class Steps:
    """A mirror without its thread, whose node lacks the values that are `away` and hears nothing while `is_silent`."""

    def __init__(self, routes, monkeypatch):
        self.routes = routes
        self.away = {}  # what a fetch of each stored key gives or raises
        self.is_fetching = False
        self.is_silent = False
        self.requested = []
        self.at_s = 0.0
        self._stored_entry = routes._reads.entry
        routes._reads.entry = self._entry
        routes._reads.request = self.requested.extend
        routes._reads.is_fetching = lambda _: self.is_fetching
        routes._reads.fetched = self._fetched
        monkeypatch.setattr(mirroring, "now", lambda: self.at_s)
        self.mirror = routes.mirror()
        self.table = self.mirror._feed.table

    def _entry(self, key):
        if self.is_silent:
            raise NoAnswer("the replica is silent")
        entry = self._stored_entry(key)
        return (*entry[:STATE], GHOST, *entry[STATE + 1 :]) if key in self.away else entry

    def _fetched(self, key, _):
        if isinstance(self.away[key], Exception):
            raise self.away[key]
        return self.away[key]

    def after(self, seconds):
        """The table after one step, which is taken so many seconds after the former."""
        self.at_s += seconds
        self.mirror._step()
        self.mirror._feed.apply(self.mirror._take_updates())
        return self.table

    def changed_after(self, seconds):
        """The keys that one step reports to the loops over `changes()`."""
        self.at_s += seconds
        self.mirror._step()
        return {*self.mirror._take_updates()}

    def lose_events(self):
        """Tell the mirror that it has missed all changes since its last step."""
        self.mirror._marked.clear()
        self.mirror._hear(Event("lost", None))


@pytest.fixture
def steps(cache, monkeypatch):
    routes = cache.namespace("route", pin=True)
    routes["a"] = "old"
    return Steps(routes, monkeypatch)


def test_a_listing_and_a_new_mirror_fetch_an_evicted_value(steps):
    steps.away["route:a"] = "fetched"
    assert dict(steps.routes.items()) == {"a": "fetched"}
    steps.mirror._open()
    assert (steps.table, steps.requested) == ({"a": "fetched"}, ["route:a"] * 2)


def test_a_listing_leaves_out_a_key_that_is_deleted_while_it_runs(steps):
    steps.routes.update(b=1, c=1, d=1)
    steps.away["route:a"] = MISSING
    items = iter(steps.routes.items())
    key, _ = next(items)
    steps.routes.delete_many({"b", "c", "d"})
    assert (key != "a", list(items)) == (True, [])


def test_a_slow_fetch_is_requested_once_and_holds_up_no_other_change(steps):
    steps.mirror._open()
    steps.routes["a"] = steps.away["route:a"] = "new"
    steps.is_fetching = True
    assert steps.after(0) == {"a": "old"}
    steps.routes["b"] = 1
    assert steps.after(0) == {"a": "old", "b": 1}
    steps.is_fetching = False
    assert (steps.after(0), steps.requested) == ({"a": "new", "b": 1}, ["route:a"])


def test_a_late_fetch_does_not_bring_a_deleted_key_back(steps):
    steps.mirror._open()
    steps.routes["a"] = steps.away["route:a"] = "new"
    steps.is_fetching = True
    steps.after(0)
    steps.routes.delete("a")
    late = steps.away.pop("route:a")
    assert steps.after(0) == {}
    steps.away["route:a"] = late
    steps.is_fetching = False
    assert steps.after(0) == {}


def test_a_fetch_without_an_answer_raises_instead_of_the_former_value_and_is_repeated(steps):
    steps.mirror._open()
    steps.routes["a"] = "new"
    steps.away["route:a"] = NoAnswer("nobody has sent it")
    steps.is_fetching = True
    steps.after(0)
    with pytest.raises(NoAnswer, match="nobody"):
        steps.after(TIMEOUTS.answer_s)["a"]
    del steps.away["route:a"]
    with pytest.raises(NoAnswer, match="nobody"):
        steps.after(0)["a"]
    assert steps.after(1) == {"a": "new"}


def test_a_change_during_a_silence_is_read_afterwards(steps):
    steps.mirror._open()
    steps.routes["a"] = "new"
    steps.is_silent = True
    assert steps.after(0) == {"a": "old"}
    steps.is_silent = False
    assert steps.after(1) == {"a": "new"}


def test_a_mirror_does_not_open_without_all_entries(steps):
    steps.is_silent = True
    with pytest.raises(NoAnswer, match="cannot read all entries"):
        steps.mirror._open()


def test_a_disabled_node_does_not_empty_a_mirror(cache, steps):
    steps.mirror._open()
    steps.routes["a"] = "new"
    with cache.disabled():
        assert steps.after(0) == {"a": "old"}
        with pytest.raises(StateError, match="disabled"):
            steps.routes.mirror()._open()
    assert steps.after(1) == {"a": "new"}


@pytest.mark.parametrize("is_open", [False, True])
def test_a_fork_takes_the_table_only_from_an_open_mirror(steps, is_open):
    steps.mirror._open()
    if not is_open:
        steps.mirror._close()
    steps.mirror.after_fork()
    if is_open:
        with pytest.raises(StateError, match="fork"):
            steps.table["a"]
    else:
        assert steps.table["a"] == "old"


def test_a_mirror_compares_all_keys_after_it_has_lost_events(steps):
    steps.routes.update(deleted=1, kept=1)
    steps.mirror._open()
    steps.routes.update(a="new", added=1)
    del steps.routes["deleted"]
    steps.lose_events()
    assert steps.after(0) == {"a": "new", "added": 1, "kept": 1}


def test_a_mirror_keeps_a_value_that_was_evicted_after_it_was_read(cache, monkeypatch):
    cache["route:a"] = "written without a pin"
    steps = Steps(cache.namespace("route", pin=True), monkeypatch)
    steps.mirror._open()
    assert cache.evict("route:a")
    steps.lose_events()
    assert [steps.changed_after(0), steps.changed_after(0)] == [set(), set()]
    assert steps.requested == []


def test_a_mirror_has_the_increments_of_all_nodes(monkeypatch):
    with MemoryCluster(2) as cluster:
        here, there = (node.namespace("route", pin=True) for node in cluster)
        steps = Steps(here, monkeypatch)
        steps.mirror._open()
        cluster.cut(cluster[0])
        there.incr("hits", 10)
        cluster.advance("1s")
        here.incr("hits")
        assert steps.after(0) == {"hits": 1}
        cluster.heal()
        cluster.advance("10s")
        assert steps.after(0) == {"hits": 11}


def test_a_key_that_has_come_and_gone_between_two_steps_is_no_change(steps):
    steps.mirror._open()
    steps.routes["b"] = 1
    del steps.routes["b"]
    assert steps.changed_after(0) == set()


def test_a_fetch_that_fails_again_is_no_further_change(steps):
    steps.mirror._open()
    steps.routes["a"] = "new"
    steps.away["route:a"] = NoAnswer("nobody has sent it")
    assert [steps.changed_after(1), steps.changed_after(1)] == [{"a"}, set()]
    assert steps.requested == ["route:a"] * 2


def test_each_evicted_value_is_requested(steps):
    steps.mirror._open()
    for key in "bc":
        steps.routes[key] = steps.away[f"route:{key}"] = "fetched"
        assert steps.after(0)[key] == "fetched"
    assert steps.requested == ["route:b", "route:c"]


def test_the_retries_of_lost_values_wait_for_the_fetches_that_are_under_way(steps):
    steps.mirror._open()
    steps.routes["a"] = "new"
    steps.away["route:a"] = NoAnswer("nobody has sent it")
    steps.after(0)
    steps.routes["b"] = steps.away["route:b"] = "fetched"
    steps.is_fetching = True
    steps.after(0)
    steps.after(0.6)
    steps.is_fetching = False
    assert steps.after(0)["b"] == "fetched"
    assert [*steps.mirror._evicted] == []


def test_the_lookup_of_a_key_without_an_entry_is_a_miss_also_during_a_silence(steps):
    steps.is_silent = True
    with pytest.raises(KeyError):
        steps.routes["b"]


def test_a_value_whose_tag_is_invalidated_during_a_listing_is_left_out(cache):
    cache.set("route:a", "written before the declaration", tags=["team"])
    items = iter(cache.namespace("route", pin=True).items())
    cache.invalidate_tags("team")
    assert list(items) == []


@pytest.mark.parametrize("remote", [False, True])
def test_only_an_own_write_makes_a_mirror_wait_for_the_later_changes_of_its_replica(cache, steps, monkeypatch, remote):
    steps.mirror._open()
    steps.routes["a"] = "own"
    steps.mirror._hear(Event("set", "route:a", remote=remote))
    monkeypatch.setattr(type(cache._state), "rpc", lambda *_: cache.delete("route:a"))
    assert steps.after(0) == ({"a": "own"} if remote else {})
