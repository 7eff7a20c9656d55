"""SET NX has one winner among connected nodes, and only its own client waits."""

from contextlib import contextmanager

import pytest

from crdtcache import ConfigError, Node
from crdtcache.node import assembly_of
from crdtcache.server.redis.listener import RedisPort
from crdtcache.testing import LocalCluster
from crdtcache.timeouts import TIMEOUTS
from tests.system.server.support import Peer, door, port_of
from tests.waiting import eventually

CONFIRMING = "127.0.0.1:0?confirm=region"


@contextmanager
def two_nodes(resp=CONFIRMING):
    with LocalCluster(2, resp=resp) as cluster, Peer(port_of(cluster[0])) as one, Peer(port_of(cluster[1])) as two:
        for peer in (one, two):
            eventually(lambda peer=peer: peer.ask("GET", "a") is None)
        yield cluster, one, two


def race(cluster, clients, command):
    """The replies if each client sends `command` with its own value, before its node hears of the other one."""
    with cluster[0]._assembly.state.lock, cluster[1]._assembly.state.lock:
        for client, value in zip(clients, (b"one", b"two"), strict=True):
            client.send([value if part is None else part for part in command])
    return [client.read() for client in clients]


@pytest.mark.parametrize(
    ("database", "name", "options", "won", "lost"),
    [
        (0, b"SET", [b"NX", b"PX", b"60000"], b"OK", None),
        (1, b"SETNX", [], 1, 0),
        (0, b"SET", [b"NX", b"GET"], None, ...),
    ],
)
def test_of_two_clients_at_two_nodes_one_wins(database, name, options, won, lost):
    with two_nodes() as (cluster, *clients):
        for client in clients:
            client.ask("SELECT", database)
        for number in range(40):
            key = b"lock:%d" % number
            replies = race(cluster, clients, [name, key, None, *options])
            winner = (b"one", b"two")[replies.index(won)]
            assert replies[1 - replies.index(won)] == (winner if lost is ... else lost)
            assert [client.ask("GET", key) for client in clients] == [winner] * 2


def test_a_lock_can_be_taken_again_after_it_was_released_or_has_expired():
    with two_nodes() as (cluster, one, two):
        assert one.ask_all([[b"SET", b"a", b"1", b"NX"], [b"DEL", b"a"]] * 3) == [b"OK", 1] * 3
        assert one.ask("SET", "a", "x" * 200_000, "NX", "EX", 60) == b"OK"
        eventually(lambda: two.ask("STRLEN", "a") == 200_000)
        assert two.ask("SET", "a", 2, "NX") is None
        cluster.clock.tick("61s")
        assert two.ask("SET", "a", 2, "NX") == b"OK"


def test_other_clients_go_on_while_one_waits_for_a_stalled_node():
    with two_nodes() as (cluster, waiter, _), Peer(port_of(cluster[0])) as other, cluster[1]._assembly.state.lock:
        waiter.send([b"SET", b"a", b"1", b"NX"], [b"INCR", b"n"])
        eventually(lambda: other.ask("GET", "a") == b"1")
        waiter.send([b"INCR", b"n"])
        assert other.ask("INCR", "n") == 1
        assert [waiter.read() for _ in range(3)] == [b"OK", 2, 3]  # as in a split, this side has its winner


def test_a_loser_at_the_same_node_hears_after_the_winner(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "election_s", 3)  # the order must not depend on the usual length of an election
    with two_nodes() as (cluster, winner, _), Peer(port_of(cluster[0])) as loser, cluster[1]._assembly.state.lock:
        winner.send([b"SET", b"a", b"1", b"NX"])
        eventually(lambda: loser.ask("GET", "a") == b"1")
        assert loser.ask("SET", "a", 2, "NX") is None
        winner.socket.setblocking(False)
        assert winner.read() == b"OK"


def test_a_failure_of_the_port_before_an_election_does_not_block_its_key(monkeypatch):
    with door(resp=CONFIRMING) as (node, port):
        monkeypatch.setattr(assembly_of(node).waiting, "has_rivals", lambda: True)
        with monkeypatch.context() as patch, Peer(port) as client:
            patch.setattr(RedisPort, "_answer", lambda *_: 1 / 0)
            client.send([b"SET", b"a", b"1", b"NX"])
            assert client.socket.recv(1) == b""
        with Peer(port) as client:
            assert client.ask("SET", "a", 2, "NX") == b"OK"


def test_a_client_may_leave_while_it_waits():
    with two_nodes() as (cluster, one, _):
        with cluster[1]._assembly.state.lock, Peer(port_of(cluster[0])) as leaver:
            leaver.send([b"SET", b"a", b"1", b"NX"])
            eventually(lambda: one.ask("GET", "a") == b"1")
        eventually(lambda: b"connected_clients:1\r\n" in one.ask("INFO", "clients"))
        assert not any("failed" in text for text in cluster[0].status()["conditions"])


def test_a_transaction_and_a_script_stay_atomic_and_do_not_wait():
    with door(resp=CONFIRMING) as (_, port), Peer(port) as client:
        assert client.ask_all([[b"MULTI"], [b"SETNX", b"a", b"1"], [b"SETNX", b"a", b"2"], [b"EXEC"]])[-1] == [1, 0]
        assert client.ask("EVAL", "return redis.call('set', 'b', 1, 'NX')", 0) == b"OK"
        assert client.ask_all([[b"SET", b"c", b"1", b"NX", b"EXAT", b"1"], [b"EXISTS", b"c"]]) == [b"OK", 0]


@pytest.mark.parametrize("wrong", [{"resp": "127.0.0.1:0?confirm=all"}, {"resp": "127.0.0.1:0?confirm="}])
def test_another_value_of_the_option_is_refused(wrong):
    with pytest.raises(ConfigError, match=r"\?confirm=region"):
        Node(**wrong)


def test_getdel_has_one_winner():
    with two_nodes() as (cluster, one, two):
        cluster[0]["token"] = "Ada"
        eventually(lambda: "token" in cluster[1])
        assert sorted(race(cluster, (one, two), [b"GETDEL", b"token"]), key=bool) == [None, b"Ada"]
        assert (one.ask("GET", "token"), two.ask("GET", "token")) == (None, None)


def test_a_node_with_peers_refuses_what_would_not_see_their_writes():
    with two_nodes() as (_, one, _):
        assert "take a lock" in str(one.ask("WATCH", "balance"))
        one.ask("MULTI"), one.ask("GETDEL", "token")
        assert "outside MULTI" in str(one.ask("EXEC"))
