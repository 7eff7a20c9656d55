"""`add`, `set(if_absent=True)` and `pop` keep their options if they hold an election, and hold none without a rival."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest
import trio

from crdtcache import ConfigError, NoAnswer, Node, ValueTooLarge, WouldBlock
from crdtcache.cache.adding import Adder
from crdtcache.cache.waiting_writes import BlockingCalls
from crdtcache.contrib._shared.internals import Internals
from crdtcache.core.entry import is_final
from crdtcache.timeouts import TIMEOUTS
from tests.memory import MemoryCluster

ELECTIONS = {
    "add": lambda node: node.add("new", 1),
    "set": lambda node: node.set("new", 1, if_absent=True),
    "pop": lambda node: node.pop("token"),
}


@pytest.fixture
def pair():
    with MemoryCluster(2, max_value_bytes=1_000) as cluster:
        yield cluster


def is_pinned(node, key):
    return not node.evict(key)


@pytest.mark.parametrize("call", ELECTIONS)
def test_an_election_is_refused_only_in_the_loop_of_its_own_node(pair, call):
    async def in_another_loop():
        return ELECTIONS[call](pair[0])

    pair[0]["token"] = "Ada"
    with pytest.raises(WouldBlock, match=f"node.a{call}"):
        trio.from_thread.run_sync(ELECTIONS[call], pair[0], trio_token=pair._token)
    assert dict(pair[0]) == {"token": "Ada"}
    assert asyncio.run(in_another_loop())


async def test_a_node_without_peers_adds_in_its_own_loop():
    async with Node(listen=None, control=False, thread=False) as node:
        assert [node.add("hits", 1, counter=True), node.add("hits", 1, counter=True)] == [True, False]
        assert Internals(node).loads.fill_order.is_counter("hits")
        assert node.incr("hits") == 2


@pytest.mark.parametrize("value", [1, "text"])
def test_an_add_without_a_wait_stores_a_plain_value_once(pair, value):
    add = partial(Internals(pair[0]).waiting.elect, "k", value, 60, None, counter=False, pin=False)
    assert [add(), add(), pair[0]["k"], is_pinned(pair[0], "k")] == [True, False, value, False]


def test_taking_back_an_add_leaves_other_versions_and_absent_keys_alone():
    node = Node()
    first = node.set("k", 1)
    second = node.set("k", 2)
    for key in "absent", "k":
        Internals(node).waiting.take_back(key, first)
    assert node["k"] == 2
    Internals(node).waiting.take_back("k", second)
    assert "k" not in node


def test_a_node_without_peers_pops_without_a_claim():
    with Node(listen=None, control=False) as node:
        node["token"] = "Ada"
        writes = node.stats()["writes"]
        assert node.pop("token") == "Ada"
        assert node.stats()["writes"] == writes  # a claim would be one


def test_a_node_that_cannot_start_itself_is_filled_before_its_start():
    node = Node(["127.0.0.1:7001"], listen=None, control=False, thread=False)
    assert [node.add("k", 1), node.add("k", 2), node.pop("k")] == [True, False, 1]


def test_a_write_of_a_finalizer_is_postponed_and_holds_no_election(pair):
    with pair[0]._assembly.state.lock:
        pair[0].set("k", 1, if_absent=True)
    pair[0].delete("other")  # the next change makes the postponed ones
    assert pair[0].get("k") == 1


def test_a_plain_add_skips_a_silent_member_after_its_own_timeout(pair):
    pair.latency("10s")
    began = pair.clock.current_time()
    assert pair[0].add("k", 1, timeout=0.02)
    assert pair.clock.current_time() - began < TIMEOUTS.election_s / 2
    pair.latency(0)


def test_a_counter_has_no_winner_in_all_regions():
    with pytest.raises(ConfigError, match="cannot begin a counter"):
        Node().add("hits", 1, counter=True, confirm="all")


def test_a_value_that_all_have_evicted_is_missing_for_a_plain_add(pair):
    pair[0]["k"] = "lost"
    assert pair.converged()
    for node in pair:
        assert node.evict("k")
    assert pair[0].fetch("k") is None
    assert pair[0].add("k", "new")


def test_a_pop_that_never_gets_its_turn_raises_and_changes_nothing(pair, monkeypatch):
    monkeypatch.setattr(Adder, "_has_claimed", lambda *_: False)
    monkeypatch.setattr(TIMEOUTS, "answer_s", 0)
    pair[0]["token"] = "Ada"
    with pytest.raises(NoAnswer, match="popping this key"):
        pair[0].pop("token")
    assert pair[0]["token"] == "Ada"


@pytest.mark.parametrize("tags", [[], ["team"]], ids=str)
def test_an_election_takes_the_same_sizes_as_a_plain_set(pair, tags):
    def largest(**options):
        for size in range(1_000, 0, -1):
            with suppress(ValueTooLarge):
                pair[0].set(f"k{len(options)}", b"x" * size, tags=tags, **options)
                return size
        return 0

    assert largest(if_absent=True) == largest() > 0


def test_the_winner_ends_with_its_tag(pair):
    assert pair[0].set("k", 1, if_absent=True, tags=["team"])
    pair[0].invalidate_tags("team")
    assert "k" not in pair[0]


def test_nobody_wins_with_a_tag_that_cannot_be_made(pair, monkeypatch):
    monkeypatch.setattr("crdtcache.cache.tags.versions_of", lambda *_: None)
    assert pair[0].set("k", 1, if_absent=True, tags=["team"]) is None
    assert "k" not in pair[0]


@pytest.mark.parametrize("is_in_a_loop", [False, True])
def test_a_pop_waits_only_briefly_for_a_replica_if_it_blocks_an_event_loop(pair, monkeypatch, is_in_a_loop):
    waits = []
    monkeypatch.setattr(BlockingCalls, "elect", lambda *_, wait_policy, **__: waits.append(wait_policy.outage_s) or 1)

    async def pop():
        return pair[0].pop("token")

    pair[0]["token"] = "Ada"
    assert (asyncio.run(pop()) if is_in_a_loop else pair[0].pop("token")) == "Ada"
    assert waits == [TIMEOUTS.successor_s if is_in_a_loop else TIMEOUTS.answer_s]


def test_the_winner_is_pinned_only_on_request_and_a_pin_needs_an_expiry_and_takes_no_tags(pair):
    add = partial(pair[0].set, value=1, if_absent=True)
    with pytest.raises(ConfigError, match="needs a ttl"):
        add("k", pin=True)
    with pytest.raises(ConfigError, match="tags"):
        add("k", ttl=60, pin=True, tags=["team"])
    assert add("pinned", ttl=60, pin=True)
    assert add("plain", ttl=60)
    assert pair[0].add("added", 1, ttl=60)
    assert [is_pinned(pair[0], key) for key in ("pinned", "plain", "added")] == [True, False, False]


def test_a_winner_that_has_expired_in_its_election_still_gets_a_version(pair):
    pair.latency("20ms")
    assert pair[0].set("k", 1, ttl=0.01, if_absent=True) is not None


def test_the_winner_of_a_regional_key_ends_the_value_of_another_region():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster:
        eu, us = (node.namespace("profile", regional=True) for node in cluster)
        us["ada"] = "old"
        assert cluster.converged()
        assert eu.add("ada", "new")
        cluster.advance("1s")
        assert (eu.get("ada"), us.get("ada")) == ("new", None)


def test_a_value_that_is_too_old_for_a_partition_is_missing_for_an_election():
    with MemoryCluster(2) as cluster:
        cluster[0]["roles:ada"] = "old"
        roles = cluster[0].namespace("roles", partition_ttl=1)
        cluster.cut(0)
        cluster.advance("30s")
        with Internals(cluster[0]).partition.limiting(1_000):  # as an adapter does
            assert cluster[0].add("roles:ada", "new")
        assert roles["ada"] == "new"


@pytest.mark.parametrize("is_fixed", [False, True])
def test_only_the_deadline_of_a_sliding_winner_is_final(pair, is_fixed):
    carts = pair[0].namespace("cart", ttl="10m", sliding=True)
    deadline = pair.clock.reading().wall_ms / 1_000 + 300
    assert carts.set("ada", 1, if_absent=True, **({"expires_at": deadline} if is_fixed else {}))
    assert is_final(Internals(pair[0]).loads.reader.peek_entry("cart:ada")) is is_fixed


@pytest.mark.parametrize("limit", [{"maxsize": 40, "max_bytes": None}, {"max_bytes": 100_000}], ids=str)
def test_locks_have_room_beside_full_pins_and_counters_do_without_a_pin(limit):
    with MemoryCluster(2, **limit) as cluster:
        node = cluster[0]
        with suppress(ValueTooLarge):
            for number in range(10_000):
                node.set(f"revoked:{number}", "x" * 500, ttl=60, pin=True)
        assert node.add("code", "x" * 500, ttl=60, confirm="region")
        assert node.add("hits", 1, ttl=60, counter=True)
        assert (is_pinned(node, "code"), is_pinned(node, "hits")) == (True, False)
