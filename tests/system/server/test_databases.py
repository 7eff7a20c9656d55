"""Databases 1 to 15 are namespaces, and database 0 is the rest. `answers.txt` compares their commands with Redis."""

import time

import pytest
import redis

from crdtcache.testing import LocalCluster
from tests.system.server.support import Peer, door, port_of
from tests.waiting import eventually

NAMES = [b"", b"a", b"a:b", b"redis-db2:a", b"\xff", b"k" * 5_000, b"\xff" * 5_000]


@pytest.mark.parametrize("name", NAMES, ids=range(len(NAMES)))
def test_python_opens_a_database_as_a_namespace(name):
    key = name if name.startswith(b"\xff") else name.decode()
    with door() as (cache, port), Peer(port) as client:
        one = cache.namespace("redis-db1")
        client.ask("SELECT", 1)
        client.ask("SET", name, "from Redis")
        assert one[key] == "from Redis"
        one[key] = "from Python"
        assert (client.ask("GET", name), client.ask("DBSIZE")) == (b"from Python", 1)
        assert client.ask("DEL", name) == 1
        assert len(cache) == 0
        client.ask("INCR", name)
        client.ask("FLUSHDB")
        assert len(cache) == 0


@pytest.mark.parametrize("condition", [(), ("XX",)])
def test_keepttl_keeps_the_deadline_of_a_sliding_entry(condition):
    with door() as (cache, port), Peer(port) as client:
        carts = cache.namespace("cart", ttl="10h", sliding=True)
        carts.set("ada", "tea", expires_at=int(time.time()) + 3_600)  # a fraction of a ms would be rounded up
        client.ask("SET", "cart:ada", "coffee", "KEEPTTL", *condition)
        assert carts.get("ada") == "coffee"
        assert carts.ttl("ada") <= 3_600


def test_clients_of_different_databases_are_served_in_turn():
    with door() as (cache, port):
        clients = [redis.from_url(f"redis://127.0.0.1:{port}/{number}") for number in (0, 1, 11)]
        cache.update({"redis-db1": "no colon", "redis-db16:a": "no database"})
        for number, client in enumerate(clients):
            client.set("a", number)
        assert [client.get("a") for client in clients] == [b"0", b"1", b"2"]
        assert [sorted(client.scan_iter()) for client in clients] == [
            [b"a", b"redis-db1", b"redis-db16:a"],
            [b"a"],
            [b"a"],
        ]
        assert {name: facts["keys"] for name, facts in clients[0].info("keyspace").items()} == {
            "db0": 3,
            "db1": 1,
            "db11": 1,
        }
        assert clients[2].client_info()["db"] == 11
        for client in clients:
            client.close()


@pytest.mark.parametrize(("flushed", "kept"), [(0, 1), (1, 0), (1, 11)])
def test_a_flush_deletes_one_database_on_every_node(flushed, kept):
    with LocalCluster(2, resp="127.0.0.1:0") as cluster, Peer(port_of(cluster[0])) as client:
        eventually(lambda: client.ask("GET", "a") is None)
        for database in (kept, flushed):
            client.ask("SELECT", database)
            client.ask("MSET", *range(500))
            client.ask("INCR", "n")
        assert cluster.converged()  # a value is lost if its writer evicts it before
        cluster[0].clear(local=True)  # evicted values go too
        assert client.ask_all([[b"FLUSHDB"], [b"DBSIZE"], [b"SET", b"later", b"1"]]) == [b"OK", 0, b"OK"]
        assert cluster.converged()
        with Peer(port_of(cluster[1])) as other:
            other.ask("SELECT", flushed)
            eventually(lambda: other.ask("KEYS", "*") == [b"later"])
            other.ask("SELECT", kept)
            assert other.ask("MGET", 498, "n") == [b"499", b"1"]
            assert other.ask("DBSIZE") == 251


def test_others_are_served_while_database_0_is_flushed_key_by_key():
    with door() as (cache, port), Peer(port) as client, Peer(port) as other:
        for _ in range(20):  # on a busy machine, the whole flush may pass between two questions
            cache.set_many({"redis-db1:a": 1, **dict.fromkeys(range(10_000), 1)})
            client.send([b"FLUSHDB"])
            sizes = [other.ask("DBSIZE")]
            while sizes[-1]:
                sizes.append(other.ask("DBSIZE"))
            assert (client.read(), dict(cache)) == (b"OK", {"redis-db1:a": 1})
            if any(0 < size < 10_000 for size in sizes):
                return
        pytest.fail("no question was answered during a flush")


def test_events_name_the_database_and_the_key_in_it():
    with door() as (cache, port), Peer(port) as client:
        client.ask("PSUBSCRIBE", "__key*")
        cache.namespace("redis-db3")["a"] = 1
        assert [client.read()[2:] for _ in range(2)] == [[b"__keyspace@3__:a", b"set"], [b"__keyevent@3__:set", b"a"]]


@pytest.mark.parametrize("name", NAMES, ids=range(len(NAMES)))
def test_a_near_cache_is_sent_the_name_in_its_database(name):
    with door() as (_, port), Peer(port, protocol=3) as reader, Peer(port, protocol=3) as hearer, Peer(port) as writer:
        for client in (reader, writer):
            client.ask("SELECT", 1)
        reader.ask("CLIENT", "TRACKING", "ON")
        hearer.ask("CLIENT", "TRACKING", "ON", "BCAST")
        reader.ask("GET", name)
        writer.ask("SET", name, 1)
        assert reader.read() == [b"invalidate", [name]]
        assert hearer.read() == [b"invalidate", [name] if len(name) < 1_000 else None]


def test_the_sizes_of_a_large_cache_need_no_scan_of_database_0(monkeypatch):
    with door() as (cache, port), redis.Redis(port=port) as client:
        cache.update({f"page:{number}": 1 for number in range(6_000)} | {("redis-db1", "text"): 1})
        one = cache.namespace("redis-db1")
        one.update({"a": 1, b"\xff": 1, "deleted": 1})
        del one["deleted"]
        one.incr("visits")
        cache["redis-db11:a"] = 1
        assert client.dbsize() == 6_001
        assert len(one) == 3  # it waits for the index
        monkeypatch.setattr(type(cache._assembly.state.table), "keys", None)
        assert client.dbsize() == 6_001
        sizes = {name: facts["keys"] for name, facts in client.info("keyspace").items()}
        assert sizes == {"db0": 6_001, "db1": 3, "db11": 1}
