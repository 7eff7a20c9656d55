"""What the end of a transaction does to the keys of plain calls. `test_fills.py` has the usual cases."""

import pytest

from crdtcache.contrib._shared.internals import Internals
from crdtcache.contrib.sessions import Sessions
from crdtcache.core.entry import is_session
from crdtcache.loading.transactions import key_calls
from tests.memory import MemoryCluster
from tests.unit.loading.test_fills import elsewhere
from tests.unit.loading.transactions.support import READ, WRITE, begun


def store_a_copy(cache, key, value="row"):
    """As Django's `get_or_set` does."""
    cache[key] = value
    key_calls.note_entry(Internals(cache).loads, key, is_copy=True)


@pytest.mark.parametrize("remove", [lambda cache: cache.delete("k"), lambda cache: cache.clear()])
@pytest.mark.parametrize(("statement", "is_repeated"), [(READ, False), (WRITE, True)])
def test_a_removal_is_repeated_only_after_a_write(cache, remove, statement, is_repeated):
    transaction = begun(statement)
    remove(cache)
    elsewhere(cache.set, "k", "old")
    transaction.end(committed=True)
    assert ("k" in cache) is not is_repeated


def test_a_delete_is_repeated_for_a_key_that_is_absent_here_and_for_no_other(cache):
    cache["other"] = 1
    transaction = begun(WRITE)
    cache.delete("k")
    deleted = Internals(cache).trace("k")
    transaction.end(committed=True)
    assert Internals(cache).trace("k") != deleted
    assert cache["other"] == 1


def test_a_repeated_delete_removes_the_earlier_value_of_another_node():
    with MemoryCluster(2) as cluster:
        transaction = begun(WRITE)
        cluster[0].delete_many(["k", "own"])
        cluster.advance("10ms")
        elsewhere(cluster[1].set, "k", "old")
        cluster.advance("10ms")
        cluster[0]["own"] = "new"
        key_calls.note_writes(Internals(cluster[0]).loads, ["k"], cluster[0].version("own"))  # as by a batch
        transaction.end(committed=True)
        assert dict(cluster[0]) == {"own": "new"}


def test_a_repeated_delete_leaves_the_value_that_the_commit_saves(cache):
    save = cache.writes("price:{item}")(lambda item: 7)
    price = cache.cached(key="price:{item}")(lambda item: 0)
    transaction = begun(WRITE)
    cache.delete("price:1")
    save(1)
    transaction.end(committed=True)
    assert price(1) == 7


@pytest.mark.parametrize(
    ("state", "forgets"), [({}, True), ({"wrote": True}, False), ({"wrote": True, "autocommits": True}, True)], ids=str
)
@pytest.mark.parametrize("count", [2, 3])
def test_only_a_transaction_without_open_writes_forgets_its_deletes(cache, monkeypatch, state, forgets, count):
    monkeypatch.setattr(key_calls, "MOST_BEFORE_A_WRITE", 2)
    transaction = begun(**state)
    for key in range(count):
        cache.delete(key)
    transaction.note(WRITE)
    elsewhere(cache.set, 0, "old")
    transaction.end(committed=True)
    assert (0 in cache) is (forgets and count == 3)


def test_a_repeated_clear_keeps_the_own_values_as_they_were_and_no_others(cache):
    transaction = begun(WRITE)
    cache.clear()
    cache.set("tagged", [1], 60, tags=["team"])
    cache.set("pinned", 1, 60, pin=True)
    cache.set_many(dict.fromkeys(["plain", "replaced", "deleted", "invalid"], 1))
    cache.set("invalid", 1, tags=["old team"])
    elsewhere(cache.invalidate_tags, "old team")
    elsewhere(cache.set, "replaced", 2)
    elsewhere(cache.delete, "deleted")
    transaction.end(committed=True)
    assert cache.get_many(["tagged", "pinned", "plain", "replaced", "deleted", "invalid"]) == {
        "tagged": [1],
        "pinned": 1,
        "plain": 1,
    }
    assert cache.ttl("tagged") == 60
    assert [cache.evict("pinned"), cache.evict("plain")] == [False, True]
    cache.invalidate_tags("team")
    assert "tagged" not in cache


def test_a_repeated_clear_of_a_namespace_writes_no_other_key_again(cache):
    transaction = begun(WRITE)
    cache.namespace("menu").clear()
    version = cache.set("other", 1)
    transaction.end(committed=True)
    assert cache.version("other") == version


def test_a_session_is_still_one_after_a_repeated_clear(cache):
    transaction = begun(WRITE)
    cache.clear()
    token = Sessions(cache).log_in(42)
    cache["page"] = 1
    transaction.end(committed=True)
    entries = [Internals(cache).loads.reader.peek_entry(key) for key in (f"session:{token}", "page")]
    assert [*map(is_session, entries)] == [True, False]


def test_the_own_value_outlasts_the_clears_of_two_databases_but_not_a_delete_before_it_was_known(cache):
    first = begun(WRITE)
    cache.namespace("menu").clear()
    cache["menu:early"] = 1
    second = begun(WRITE)
    cache.namespace("menu").clear()
    cache["menu:late"] = 1
    first.end(committed=True)
    second.end(committed=True)
    assert dict(cache) == {"menu:late": 1}


def test_a_write_that_stores_nothing_does_not_count_as_the_own_value(cache):
    transaction = begun(WRITE)
    cache.delete("k")
    cache["k"] = "new"
    assert cache.set("k", "newer", if_absent=True) is None
    transaction.end(committed=True)
    assert cache["k"] == "new"


def test_the_own_value_counts_also_if_its_version_is_learned_afterwards(cache):
    transaction = begun(WRITE)
    cache.delete_many(["k", "absent"])
    elsewhere(cache.set, "k", "new")
    for key in "k", "absent":
        key_calls.note_entry(Internals(cache).loads, key)
    transaction.end(committed=False)
    assert dict(cache) == {"k": "new"}


def test_a_transaction_remembers_no_write_that_its_end_cannot_remove(cache):
    transaction = begun(WRITE)
    cache.delete("other")
    cache["k"] = 1
    cache.incr("hits")
    [calls] = transaction.key_calls.values()
    assert not calls.written


@pytest.mark.parametrize(
    ("statement", "committed", "stays"), [(WRITE, False, False), (WRITE, True, True), (READ, False, True)]
)
def test_a_rollback_deletes_the_copies_that_were_made_after_a_write(cache, statement, committed, stays):
    transaction = begun(statement)
    store_a_copy(cache, "k")
    cache["count"] = 1
    key_calls.note_entry(Internals(cache).loads, "count")
    transaction.end(committed=committed)
    assert ("k" in cache, "count" in cache) == (stays, True)


def test_a_rollback_leaves_what_has_replaced_a_copy(cache):
    transaction = begun(WRITE)
    for key in "own", "other", "counted":
        store_a_copy(cache, key, 1)
    cache["own"] = 2
    elsewhere(cache.set, "other", 2)
    cache.incr("counted")
    transaction.end(committed=False)
    assert dict(cache) == {"own": 2, "other": 2, "counted": 2}


def test_a_delete_with_its_tag_repeats_both(cache):
    transaction = begun(WRITE)
    key_calls.delete(Internals(cache).loads, "k", "__tag__:team")
    elsewhere(cache.set, "other", "old", tags=["team"])
    transaction.end(committed=True)
    assert "other" not in cache


def test_a_transaction_without_a_write_forgets_its_clears_beyond_a_limit(cache, monkeypatch):
    monkeypatch.setattr(key_calls, "MOST_BEFORE_A_WRITE", 2)
    transaction = begun(READ)
    for name in "abc":
        cache.namespace(name).clear()
    transaction.note(WRITE)
    elsewhere(cache.set_many, {"a:1": "old", "c:1": "old"})
    transaction.end(committed=True)
    assert [*cache] == ["a:1"]


def test_the_delete_of_a_finalizer_is_no_part_of_the_transaction_that_it_interrupts(cache):
    transaction = begun(WRITE)
    with cache._assembly.state.lock:
        key_calls.repeat_deletes(Internals(cache).loads, ["k"])
    assert not transaction.key_calls
