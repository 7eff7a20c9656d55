"""Elections that a test steps itself, so that a rival, a cancellation or a fault comes at an exact moment."""

import pytest

from crdtcache import Node
from crdtcache.cache.interfaces.cluster_view import Readiness, Terms
from crdtcache.runtime.waits.confirmed_add import ElectionForFollower
from crdtcache.runtime.waits.wait_replicated import AckWait
from tests.memory import MemoryCluster

PLAIN = Terms(pin=False)
PINNED = Terms(confirm="region")
COUNTER = Terms(counter=True)
ABROAD = ["eu", "eu", "us"]  # with another region, a counter begins as a register


def replica_of(node):
    return node._assembly.roles.replica


def propose(node, value, terms, ttl_s=60):
    state = node._assembly.state
    election = state.cluster.elect("k", value, state.wall_ms() + round(1_000 * ttl_s), 2.0, terms)
    election.step()
    return election


def verdict(cluster, election):
    """The result after all acks; None means that the caller has to try again."""
    for _ in range(100):
        if election.step():
            return election.result()
        cluster.advance("20ms")
    pytest.fail("the election does not end")


@pytest.fixture
def pair():
    with MemoryCluster(2) as cluster, cluster.clock.exact():
        cluster.latency("50ms")
        yield cluster


@pytest.fixture
def trio():
    with MemoryCluster(3, regions=ABROAD) as cluster, cluster.clock.exact():
        cluster.latency("50ms")
        yield cluster


def shown(cluster):
    assert cluster.converged()
    [value] = {node.get("k") for node in cluster}
    return value


# ---- rivals -------------------------------------------------------------------------------------------------------


def test_no_add_is_decided_before_the_writes_that_the_acks_name_have_come(pair, monkeypatch):
    election = propose(pair[0], "mine", PLAIN)
    with monkeypatch.context() as patch:
        patch.setattr(AckWait, "has_their_writes", lambda _: False)
        pair.advance("1s")
        assert not election.step()
    assert verdict(pair, election) is True


@pytest.mark.parametrize("terms", [PLAIN, PINNED], ids=["plain", "pinned"])
@pytest.mark.parametrize(("is_cancelled", "result"), [(False, False), (True, None)])
def test_a_loser_tries_again_only_if_the_winner_has_given_up(pair, terms, is_cancelled, result):
    first = propose(pair[0], "first", terms)
    pair.advance("10ms")
    later = propose(pair[1], "later", terms)
    if is_cancelled:
        later.cancel()
    assert verdict(pair, first) is result
    assert shown(pair) == (None if is_cancelled else "later")


def test_an_add_loses_to_a_clear_during_its_election(pair):
    election = propose(pair[0], "mine", PLAIN)
    pair[0].clear()
    assert verdict(pair, election) is False


def test_a_verdict_stands_whatever_happens_to_the_key_afterwards(pair):
    election = propose(pair[0], "mine", PLAIN)
    assert verdict(pair, election) is True
    pair[0]["k"] = "replaced"
    assert election.result() is True


@pytest.mark.parametrize(("terms", "is_protected"), [(PINNED, True), (PLAIN, False)], ids=["pinned", "plain"])
def test_only_a_pinned_winner_keeps_its_key_against_a_later_one_of_another_region(terms, is_protected):
    with MemoryCluster(2, regions=["eu", "us"]) as cluster, cluster.clock.exact():
        cluster.latency("200ms")
        assert verdict(cluster, propose(cluster[0], "eu", terms))
        cluster.advance("10ms")
        assert verdict(cluster, propose(cluster[1], "us", terms, ttl_s=1))
        cluster.advance("3s")
        assert cluster[0].get("k") == ("eu" if is_protected else None)


def test_an_add_loses_to_a_reservation_that_comes_during_its_election():
    with MemoryCluster(2) as cluster, cluster.clock.exact():
        cluster.latency("200ms")
        assert propose(cluster[0], "first", PINNED).result()  # its rival is skipped
        cluster.advance("10ms")
        assert verdict(cluster, propose(cluster[1], "later", PINNED)) is False
        cluster.advance("2s")
        assert shown(cluster) == "first"


@pytest.mark.parametrize(("terms", "value"), [(PLAIN, "mine"), (COUNTER, 0), (COUNTER, 1)])
def test_a_winner_waits_for_one_round_trip(trio, terms, value):
    election = propose(trio[0], value, terms)
    trio.advance("110ms")
    assert election.step()


@pytest.mark.parametrize(("first", "round_trips"), [(0, 1), (1, 2)])
def test_the_loser_of_a_counter_returns_when_the_region_has_its_subtraction(trio, first, round_trips):
    propose(trio[0], first, COUNTER)
    trio.advance("10ms")
    loser = propose(trio[1], first, COUNTER)
    for _ in range(round_trips - 1):
        trio.advance("110ms")
        assert not loser.step()
    trio.advance("110ms")
    assert (loser.step(), loser.result(), trio[0]["k"]) == (True, False, first)


def test_the_loser_of_a_number_that_is_no_register_yet_waits_for_one_round_trip(pair):
    loser = propose(pair[0], 1, COUNTER)
    pair.advance("10ms")
    propose(pair[1], 1, COUNTER)
    pair.advance("110ms")
    assert (loser.step(), loser.result()) == (True, False)


# ---- counters -----------------------------------------------------------------------------------------------------


def test_first_hits_in_two_regions_add_up():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster, cluster.clock.exact():
        cluster.latency("200ms")
        assert [verdict(cluster, propose(node, 1, COUNTER)) for node in cluster] == [True, True]
        assert shown(cluster) == 2


def test_first_hits_add_up_if_the_rival_is_skipped(pair):
    assert [propose(node, 1, COUNTER).result() for node in pair] == [True, True]
    assert shown(pair) == 2


def test_beside_a_member_that_is_down_a_counter_counts_before_its_election_ends():
    with MemoryCluster(2) as cluster, cluster.clock.exact():
        cluster.cut(0)
        cluster.advance("30s")
        for node in cluster:
            state = node._assembly.state
            state.cluster.elect("k", 1, state.wall_ms() + 600_000, 2.0, COUNTER)
        cluster.heal()
        assert shown(cluster) == 2


def test_a_number_that_has_expired_in_its_election_is_not_counted_again(pair):
    election = propose(pair[0], 1, COUNTER, ttl_s=0.01)
    writes = replica_of(pair[0]).operations.written
    pair.advance("15ms")
    election.result()
    assert (pair[0].get("k"), replica_of(pair[0]).operations.written) == (None, writes)


def test_a_counter_replaces_a_number_whose_tag_was_invalidated(trio):
    trio[0].set("k", 40, tags=["team"])
    trio[0].invalidate_tags("team")
    assert verdict(trio, propose(trio[0], 1, COUNTER))
    assert shown(trio) == 1


def test_a_counter_that_has_expired_in_its_election_has_won(trio):
    election = propose(trio[0], 1, COUNTER, ttl_s=0.01)
    trio.advance("3s")
    assert verdict(trio, election) is True
    assert shown(trio) is None


def test_an_add_that_the_map_refuses_has_lost_at_once(pair, monkeypatch):
    monkeypatch.setattr(type(replica_of(pair[0]).operations), "put_loaded", lambda *_, **__: None)
    assert propose(pair[0], "mine", PLAIN).result() is False


def test_a_counter_that_is_deleted_in_its_election_has_lost(trio):
    election = propose(trio[0], 1, COUNTER)
    trio[0].delete("k")
    assert verdict(trio, election) is False
    assert shown(trio) is None


def test_the_loser_of_a_counter_that_has_expired_leaves_no_negative_number(trio):
    propose(trio[0], 1, COUNTER, ttl_s=0.08)
    trio.advance("10ms")
    assert verdict(trio, propose(trio[1], 1, COUNTER, ttl_s=0.07)) is False
    assert shown(trio) is None


@pytest.mark.parametrize("ttl_s", [0.01, 0.08, 0.5, 30])
def test_the_loser_of_a_counter_leaves_the_hit_of_the_winner_whenever_its_own_expires(trio, ttl_s):
    propose(trio[0], 1, COUNTER)
    trio.advance("10ms")
    assert verdict(trio, propose(trio[1], 1, COUNTER, ttl_s=ttl_s)) is False
    trio.advance("2s")
    assert shown(trio) == 1


# ---- a caller that gives up ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(("terms", "value"), [(PLAIN, "mine"), (PINNED, "mine"), (COUNTER, 1)])
def test_a_cancelled_add_leaves_its_key_free(trio, terms, value):
    election = propose(trio[0], value, terms)
    trio.advance("60ms")
    election.cancel()
    assert shown(trio) is None


@pytest.mark.parametrize(("terms", "value"), [(PLAIN, "mine"), (COUNTER, 1)])
@pytest.mark.parametrize("later", [None, 1])
def test_a_cancelled_add_leaves_a_later_change_alone(trio, terms, value, later):
    election = propose(trio[0], value, terms)
    trio[0].delete("k")
    if later:
        trio[0]["k"] = later
    election.cancel()
    assert shown(trio) == later


@pytest.mark.parametrize("regions", [["eu"], ABROAD], ids=["value", "register"])
@pytest.mark.parametrize("by", [0, 1], ids=["own", "other"])
def test_a_cancelled_counter_keeps_the_hits_that_were_added_to_it(regions, by):
    with MemoryCluster(3, regions=regions) as cluster, cluster.clock.exact():
        election = propose(cluster[0], 1, COUNTER)
        cluster.advance("10ms")
        cluster[by].incr("k")
        cluster.advance("10ms")
        election.cancel()
        assert shown(cluster) == 2


def test_a_cancelled_add_ends_its_reservation():
    with MemoryCluster(2, regions=["eu", "us"]) as cluster, cluster.clock.exact():
        cluster.latency("200ms")
        election = propose(cluster[0], "eu", PINNED)
        cluster.advance("10ms")
        propose(cluster[1], "us", PINNED, ttl_s=1)
        cluster.advance("300ms")
        election.cancel()
        cluster.advance("3s")
        assert shown(cluster) is None


def test_a_cancelled_add_stays_after_a_pause_because_it_may_have_replaced_a_winner(pair):
    election = propose(pair[0], "mine", PLAIN)
    pair.clock.tick("5s")
    election.cancel()
    assert pair[0].get("k") == "mine"


# ---- faults -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("was_paused", [False, True])
def test_a_silent_member_counts_as_stalled_unless_this_node_was_paused(pair, monkeypatch, was_paused):
    view = pair[0]._assembly.state.cluster
    election = propose(pair[0], "mine", PLAIN)
    if was_paused:
        monkeypatch.setattr(view, "readiness", lambda: Readiness.PAUSED)
    election.result()
    assert bool(view._stalled) is not was_paused


def test_a_job_is_taken_back_if_a_region_is_lost_after_its_acks(pair, monkeypatch):
    election = propose(pair[0], "mine", Terms(confirm="all"))
    monkeypatch.setattr("crdtcache.runtime.waits.confirmed_add.reaches_all_regions", lambda *_: False)
    assert verdict(pair, election) is None
    assert shown(pair) is None


@pytest.mark.parametrize(("base", "reply"), [(0, True), (1_000, 1_000)])
def test_a_follower_that_has_won_learns_the_base_of_the_fencing_tokens(base, reply, monkeypatch):
    monkeypatch.setattr("crdtcache.runtime.views.replica_view.Election", ElectionForFollower)
    with Node(listen=None, control=False) as node:
        replica = replica_of(node)
        replica.operations.fencing.raise_base(base)
        result = propose(node, "mine", PINNED).result()
    assert (result, type(result)) == (reply, type(reply))
