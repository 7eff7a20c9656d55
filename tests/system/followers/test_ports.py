"""The ports for Redis clients and web clients, and `web_app()`, in a node that follows or changes its role."""

import asyncio
import tempfile

import pytest

from crdtcache import Node
from crdtcache.config.security import new_secret
from tests.ports import free_port
from tests.system.followers.support import Worker, address_of, distant, following, led
from tests.system.server.support import Peer, port_of
from tests.system.server.test_against_redis import recorded, shown
from tests.system.server.test_web_port import Client
from tests.waiting import eventually

pytestmark = pytest.mark.usefixtures("long_timeouts")

ANY = "127.0.0.1:0"
TOKEN = new_secret()


def request(app, path, method="GET", body=b"", *headers):
    """The status and the body of a mounted app's response, in asyncio."""
    sent, headers = [], [(b"host", b"cache"), (b"authorization", f"Bearer {TOKEN}".encode()), *headers]

    async def receive():
        return {"type": "http.request", "body": body}

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "method": method, "path": path, "headers": headers, "query_string": b""}
    asyncio.run(app(scope, receive, send))
    return sent[0]["status"], sent[1]["body"]


@pytest.mark.parametrize("maxsize", [100_000, 4])
def test_each_recorded_command_gets_the_answer_of_redis(maxsize):
    with led(resp=ANY, maxsize=maxsize) as (_, follower), Peer(port_of(follower)) as peer:
        for line, answer in recorded():
            if (line, answer) == ("EXEC", "None"):  # a WATCH has ended it, and a node with peers refuses that
                peer.ask("DISCARD")
                continue
            found = shown(peer, line)
            if line.startswith("WATCH") and answer == "b'OK'":
                assert "take a lock" in found
            elif "cannot elect a winner" in found and line.startswith("MSETNX"):
                shown(peer, line.replace("MSETNX", "MSET"))
            elif "INCRBYFLOAT would lose" not in found:
                assert found == answer, line
            elif answer.startswith("b'"):  # the later commands expect the sum
                peer.ask("SET", line.split()[1], answer[2:-1], "KEEPTTL")


def test_commands_know_keys_that_only_the_upstream_has():
    with led(resp=ANY) as (replica, follower), Peer(port_of(follower)) as peer:
        replica.update(dict.fromkeys("abcdefgh", "1"))
        replica.set("brief", "1", ttl=500)
        replica.incr("count", 5)
        assert peer.ask("MGET", "a", "nothing") == [b"1", None]
        assert peer.ask("SET", "b", 2, "NX") is None
        assert peer.ask("INCRBY", "count", 2) == 7
        assert peer.ask("APPEND", "c", "2") == 2
        assert peer.ask("DEL", "d", "nothing") == 1
        assert peer.ask("RENAME", "e", "z") == b"OK"
        assert peer.ask("EXPIRE", "f", 500) == 1
        assert 400 < peer.ask("TTL", "brief") <= 500
        assert peer.ask_all([[b"MULTI"], [b"GET", b"g"], [b"EXEC"]])[2] == [b"1"]
        assert peer.ask("EVAL", "return redis.call('GET', 'h')", 0) == b"1"
        assert follower.wait_replicated(timeout=20).ok
        assert replica.get_many(["b", "c", "d", "e", "z", "count"]) == {"b": "1", "c": "12", "z": "1", "count": 7}
        assert replica.ttl("f") > 400


def test_a_client_that_deletes_a_tag_ends_a_value_that_was_put_before_any_run():
    with led(resp=ANY) as (_, follower), Peer(port_of(follower), 3) as peer:
        user = follower.cached(key="user")(lambda: follower.add_tags("team") or "read")
        user.put("saved")
        assert user() == "saved"
        peer.ask("DEL", "__tag__:team")
        assert user() == "read"


def test_a_change_elsewhere_reaches_clients_and_their_own_caches():
    with led(resp=ANY) as (replica, follower), Peer(port_of(follower), 3) as peer:
        replica["a"] = "old"
        replica.set("tagged", "value", tags=["team"])
        assert peer.ask("GET", "tagged") == b"value"
        replica["a"] = "new"
        replica.invalidate_tags("team")
        assert replica.wait_replicated(to="region", timeout=20).ok
        assert peer.ask("GET", "tagged") is None
        assert [peer.ask("CLIENT", "TRACKING", "ON"), peer.ask("GET", "a")] == [b"OK", b"new"]
        del replica["a"]
        assert list(peer.read()) == [b"invalidate", [b"a"]]


def test_a_client_drops_its_own_cache_after_a_change_of_upstream():
    with Node(listen=ANY) as one, following(address_of(one), resp=ANY) as follower, Node([address_of(one)], listen=ANY):
        eventually(lambda: len(follower.peers) == 2)
        with Peer(port_of(follower), 3) as peer:
            assert [peer.ask("CLIENT", "TRACKING", "ON"), peer.ask("GET", "a")] == [b"OK", None]
            one.close()
            assert list(peer.read()) == [b"invalidate", None]


def test_lists_of_keys_are_those_of_the_upstream():
    names = {b"key %d" % number for number in range(300)}
    with led(resp=ANY) as (replica, follower), Peer(port_of(follower)) as peer:
        replica.update({name.decode(): 1 for name in names})
        replica["redis-db1:other"] = 1
        assert (peer.ask("DBSIZE"), set(peer.ask("KEYS", "*"))) == (300, names)
        assert peer.ask("RANDOMKEY") in names
        cursor, scanned = peer.ask("SCAN", 0)
        while cursor != b"0":
            cursor, more = peer.ask("SCAN", cursor)
            scanned += more
        assert sorted(scanned) == sorted(names)
        assert follower.stats()["live"] <= 10, "a list brings no values"
        assert peer.ask("FLUSHDB") == b"OK"
        assert list(follower) == list(replica) == ["redis-db1:other"]


def test_a_flush_of_one_database_is_refused_without_an_upstream():
    """It cannot tell which keys belong to that database."""
    with led(resp=ANY) as (replica, follower), Peer(port_of(follower)) as peer:
        assert peer.ask("PING") == b"PONG"
        replica.close(1)
        assert "nothing was deleted" in str(peer.ask("FLUSHDB"))
        eventually(lambda: peer.ask("GET", "a") is None)  # after LOADING
        for command in ("SET a 1 KEEPTTL", "MSETNX a 1", "SET a 1 NX", "SETNX a 1"):  # the key may exist
            assert peer.ask(*command.split()) not in (b"OK", 1)
        assert [peer.ask("SET", "a", 1), peer.ask("GET", "a"), peer.ask("DBSIZE")] == [b"OK", b"1", 1]
        follower.close(0)


def test_a_distant_upstream_makes_no_key_missing_and_a_pipeline_takes_few_round_trips():
    with Node(listen=ANY) as replica, distant(address_of(replica), 0.03) as address:
        replica.update({f"key {number}": "value" for number in range(303)})
        with following(address, resp=ANY, http=ANY) as follower, Peer(port_of(follower)) as peer:
            pipeline = [[b"GET", b"key %d" % number] for number in range(300)]
            assert peer.ask_all(pipeline) == [b"value"] * 300  # one by one, they outlast the client's timeout
            assert Client(follower.status()["http"])("/keys/key%20300").body == b"value"
            assert request(follower.web_app(TOKEN), "/keys/key 301") == (200, b"value")
            assert request(follower.web_app(TOKEN), "/keys/key 302", "PUT", b"", (b"if-none-match", b"*"))[0] == 412


def test_of_clients_at_a_replica_and_two_followers_one_wins_a_lock():
    resp = f"{ANY}?confirm=region"
    with (
        Node(listen=ANY, resp=resp) as replica,
        following(address_of(replica), resp=resp) as one,
        following(address_of(replica), resp=resp) as two,
        Peer(port_of(replica)) as a,
        Peer(port_of(one)) as b,
        Peer(port_of(two)) as c,
    ):
        for number in range(20):
            key, clients = b"lock %d" % number, [(a, b, c), (b, c, a)][number % 2]
            for place, client in enumerate(clients):
                client.send([b"SET", key, b"%d" % place, b"NX"])
            replies = [client.read() for client in clients]
            assert replies.count(b"OK") == 1
            assert replica[key.decode()] == str(replies.index(b"OK"))


def test_the_web_port_has_the_versions_of_the_upstream():
    with led(http=ANY) as (replica, follower):
        ask = Client(follower.status()["http"])
        tag = f'"{replica.set("a", "one")}"'
        assert ask("/keys/a").headers["etag"] == tag
        written = ask("/keys/a", "PUT", "two")
        assert ask("/keys/a", "PUT", "three", If_Match=tag).status == 501
        assert follower.wait_replicated(timeout=20).ok
        assert (replica["a"], f'"{replica.version("a")}"') == ("two", written.headers["etag"])
        assert ask("/keys/a", "DELETE").status == 204
        assert [ask(path).status for path in ("/keys/a", "/readyz", "/status", "/metrics", "/")] == [404, *[200] * 4]


def test_a_mounted_app_goes_on_when_its_worker_follows_and_when_it_takes_over(host, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(host))
    elsewhere = host / "elsewhere"
    elsewhere.mkdir()
    with Worker(elsewhere) as far, Worker(host, far.address) as first:
        assert first("cache.wait_ready() and cache.set_many({'a': 'Ada', 'b': 'Bob'}) and cache.wait_replicated().ok")
        worker = Node([far.address], listen=ANY, one_copy_per_host=True)
        app = worker.web_app(TOKEN)  # before it knows its role
        with worker:
            assert worker.wait_ready(20)
            assert worker.status()["host"]["role"] == "partial"
            assert request(app, "/keys/a") == (200, b"Ada")
            first.process.kill()
            first.process.wait()
            assert request(app, "/keys/b") == (200, b"Bob")
            assert request(app, "/keys/c", "PUT", b"Cy")[0] == 201
            assert worker.status()["host"]["role"] == "full"
            eventually(lambda: far("cache.get('c')") == "Cy")


def test_the_ports_of_a_node_that_has_become_too_small_have_all_keys():
    port = free_port()
    with (
        Node(listen=ANY) as large,
        Node([address_of(large)], listen=ANY, max_bytes="200KB", resp=f"127.0.0.1:{port}", http=ANY) as small,
    ):
        app = small.web_app(TOKEN)
        large.update({f"key {number}": "value" for number in range(3_000)})
        eventually(lambda: small.status()["partial"] and small.status()["resp"] and small.wait_ready(0))
        with Peer(port) as peer:
            assert peer.ask("MGET", *large) == [b"value"] * 3_000
        assert Client(small.status()["http"])("/keys/key%200").body == request(app, "/keys/key 1")[1] == b"value"


def test_the_numbers_of_the_ports_outlast_a_restart():
    node = Node(listen=None, resp=ANY)
    for start in range(1, 4):
        with node, Peer(port_of(node)) as peer:
            assert [peer.ask("SET", "a", 1), peer.ask("GET", "a"), peer.ask("GET", "b")] == [b"OK", b"1", None]
            assert b"keyspace_hits:1\r\n" in peer.ask("INFO", "stats")
        assert [node.stats()[name] for name in ("hits", "misses", "writes")] == [start] * 3


@pytest.mark.parametrize("follows", [False, True])
def test_a_codec_may_use_the_cache_while_it_decodes_for_a_client(follows):
    """It runs under the lock of the node, so its write is made after the command."""

    class Counting:
        tag = 200

        def encode(self, value):
            return ",".join(value).encode()

        def decode(self, data):
            node["decoded"] = node.get("before", 0) + 1
            return data.decode().split(",")

    with Node(listen=ANY) as replica:
        node = Node([address_of(replica)], listen=None, follow=follows, resp=ANY, codec=Counting())
        with node:
            assert node.wait_ready(20)
            node.update({"before": 1, "a": ["x", "y"]})
            with Peer(port_of(node)) as peer:
                assert peer.ask("GET", "a").replace(b" ", b"") == b'["x","y"]'
        assert replica["decoded"] == 2
