"""The port for Redis clients, with real sockets: what they and Python see of each other, and who may connect."""

import datetime as dt
import errno
import socket
import struct
import subprocess
import sys
import threading
import time
import tracemalloc
from collections import Counter, namedtuple
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import hiredis
import pytest
import redis

from crdtcache import ConfigError, Node, register
from crdtcache.config.ports import read_redis
from crdtcache.server.redis.listener import RedisPort
from crdtcache.testing import FakeClock, LocalCluster
from tests.ports import free_port
from tests.system.server.support import Peer, door, encoded, hear
from tests.unit.evicting import UNCOMPARED
from tests.unit.network.test_certificates import Authority
from tests.waiting import eventually


class TestValues:
    def test_parts_of_a_value_change_only_up_to_the_limit(self):
        with door() as (_, port), Peer(port) as client:
            assert client.ask("APPEND", "log", b"x" * (2**20 - 1)) == 2**20 - 1
            assert client.ask("APPEND", "log", b"y") == 2**20
            assert "limit of 1048576 bytes" in str(client.ask("APPEND", "log", b"z"))
            assert "limit of 1048576 bytes" in str(client.ask("SETRANGE", "log", 2**20, b"z"))
            assert client.ask("SETRANGE", "log", 0, b"a") == 2**20
            assert client.ask("GET", "log") == b"a" + b"x" * (2**20 - 2) + b"y"

    def test_what_python_wrote_is_read_by_redis_clients(self):
        with door() as (cache, port), Peer(port) as client:
            cache.update(text="Grüße", raw=b"\xff\x00", number=42, flag=True, date=dt.date(2026, 1, 1))
            cache["user"] = {"name": "Ada", "tags": [1, None]}
            assert client.ask("GET", "text") == "Grüße".encode()
            assert client.ask("GET", "raw") == b"\xff\x00"
            assert client.ask("GET", "number") == b"42"
            assert client.ask("GET", "user") == b'{"name":"Ada","tags":[1,null]}'
            assert str(client.ask("GET", "date")).startswith("WRONGTYPE ")
            assert str(client.ask("GET", "flag")).startswith("WRONGTYPE ")
            assert client.ask("MGET", "number", "date") == [b"42", None]
            assert client.ask("TYPE", "date") == b"python"
            assert client.ask("SET", "date", "today") == b"OK"
            assert cache["date"] == "today"

    def test_no_registered_decode_runs_under_the_lock_of_the_node(self):
        """If it took a lock that a thread held around a write, the whole process stopped."""

        class Order:
            pass

        decoded = []
        register(Order, encode=lambda _: 1, decode=decoded.append)
        with door() as (cache, port), Peer(port) as client:
            cache.update(orders=[Order()], data=[Counter("aa"), namedtuple("Point", "x y")(1, 2)])
            assert str(client.ask("GET", "orders")).startswith("WRONGTYPE ")
            assert client.ask("GET", "data") == b'[{"a":2},[1,2]]'
            assert client.ask("DEL", "orders") == 1
        assert not decoded

    def test_what_redis_clients_wrote_is_text_if_it_is_utf8(self):
        began = time.monotonic()
        with door() as (cache, port), Peer(port) as client:
            client.ask("SET", "name", "Grüße")
            client.ask("SET", "raw", b"\xff\x00")
            client.ask("SET", b"\xfe", "x", "EX", 100)
            client.ask("INCRBY", "visits", 3)
            assert dict(cache) == {"name": "Grüße", "raw": b"\xff\x00", b"\xfe": "x", "visits": 3}
            assert 100 >= cache.ttl(b"\xfe") >= 99 - (time.monotonic() - began)

    def test_digits_in_bytes_are_a_number_for_redis_clients(self):
        began = time.monotonic()
        with door() as (cache, port), Peer(port) as client:
            cache.set("n", b"12", ttl=100)
            assert client.ask("INCR", "n") == 13
            assert cache["n"] == 13
            assert 100 >= cache.ttl("n") >= 99 - (time.monotonic() - began)

    def test_a_pipeline_may_add_more_than_64_bits_in_all(self):
        least, most = -(2**63), 2**63 - 1
        with door() as (cache, port), Peer(port) as client:
            cache["n"] = most
            down = [[b"DECRBY", b"n", b"%d" % most]] * 2
            assert client.ask_all([*down, [b"DECR", b"n"], [b"GET", b"n"]]) == [0, -most, least, b"%d" % least]
            assert "overflow" in str(client.ask("DECR", "n"))
            assert cache["n"] == least

    def test_an_evicted_value_is_missing_but_a_counter_goes_on_with_it(self):
        with LocalCluster(2, tuning=UNCOMPARED, resp="127.0.0.1:0") as cluster:
            cluster[0].update(text="a", number=5)
            assert cluster.converged()
            for key in ("text", "number"):
                cluster[1].evict(key)
            with Peer(int(cluster[1].status()["resp"].rpartition(":")[2])) as client:
                eventually(lambda: client.ask("MGET", "text", "number") == [None, None])  # after LOADING
                assert "not an integer" in str(client.ask("INCR", "text"))
                assert client.ask("INCR", "number") == 6
            assert cluster.converged()
            assert dict(cluster[0].items()) == {"text": "a", "number": 6}

    def test_the_value_that_is_visible_is_copied_while_a_newer_one_is_on_its_way(self, former_values_stay):
        """RENAME stored the size of the newer one instead, on every node, and deleted the rest."""
        with door() as (cache, port), Peer(port) as client:
            cache["a"] = "old"
            hear(cache, "a")
            assert client.ask("COPY", "a", "b") == 1
            assert client.ask("RENAME", "a", "c") == b"OK"
            assert dict(cache) == {"b": "old", "c": "old"}

    def test_a_transaction_does_nothing_if_a_large_value_arrives(self, former_values_stay):
        with door() as (cache, port), Peer(port) as client:
            cache["a"] = "old"
            hear(cache, "a")
            client.ask_all([[b"WATCH", b"a"], [b"GET", b"a"]])
            with cache._assembly.state.lock:
                cache._assembly.roles.replica.map.fill("a", "new", cache._assembly.state.clock.reading())
            assert client.ask_all([[b"MULTI"], [b"SET", b"a", b"older"], [b"EXEC"]])[-1] is None
            assert cache["a"] == "new"

    def test_a_large_value_is_not_decoded_only_to_know_whether_it_is_here(self):
        with door() as (cache, port), Peer(port) as client:
            cache["large"] = dict.fromkeys(map(str, range(200_000)), 0)
            began = time.process_time()
            assert client.ask_all([[b"EXISTS", b"large"], [b"TTL", b"large"]] * 200) == [1, -1] * 200
            assert time.process_time() - began < 1

    def test_a_scan_finds_each_key_once_and_looks_at_few_at_a_time(self):
        with door(maxsize=500) as (cache, port), Peer(port) as client:
            cache.update({f"user:{number}": number for number in range(1_000)})  # half of them are evicted
            cache.delete("user:999")
            for _ in range(2):
                cache.incr("counter")
            cache["number"] = 5
            cache.incr("number")
            names, cursor, calls = [], b"0", 0
            while calls == 0 or cursor != b"0":
                cursor, found = client.ask("SCAN", cursor, "COUNT", 20)
                assert len(found) < 40
                names += found
                calls += 1
            assert sorted(names) == sorted(key.encode() for key in cache)

    def test_the_limits_and_the_time_to_live_of_the_node_hold(self):
        with door(ttl="1h", max_value_bytes=1_000, clock=FakeClock()) as (cache, port), Peer(port) as client:
            assert client.ask("SET", "a", "x" * 1_000) == b"OK"
            assert client.ask("TTL", "a") == 3_600
            assert "maximum allowed size" in str(client.ask("SET", "a", "x" * 1_001))
            assert "maximum allowed size" in str(client.ask("MSET", "b", "1", "a", "x" * 1_001))
            assert "b" not in cache
            assert client.ask("SET", "k" * 5_000, "1") == b"OK"
            assert client.ask("GET", "k" * 5_000) == b"1"
            assert cache["k" * 5_000] == "1"

    def test_a_write_reaches_the_other_nodes(self):
        with LocalCluster(2, resp="127.0.0.1:0") as cluster:
            here, there = [int(node.status()["resp"].rpartition(":")[2]) for node in cluster]
            with Peer(here) as writer, Peer(there) as reader:
                for client in (writer, reader):  # LOADING, until its node is filled
                    eventually(lambda client=client: client.ask("GET", "a") is None)
                assert writer.ask("SET", "a", 1) == b"OK"
                eventually(lambda: reader.ask("GET", "a") == b"1")
                assert reader.ask("DEL", "a") == 1
                eventually(lambda: writer.ask("GET", "a") is None)

    def test_a_client_can_connect_and_wait_while_the_node_is_being_filled(self):
        port = free_port()
        missing = f"127.0.0.2:{free_port()}"
        with Node([missing], listen="127.0.0.1:0", resp=f"127.0.0.1:{port}"), Peer(port) as client:
            assert str(client.ask("GET", "a")).startswith("LOADING ")
            assert client.ask("CLIENT", "SETNAME", "web") == b"OK"
            assert b"\r\nloading:1\r\n" in client.ask("INFO")
            assert client.ask("SUBSCRIBE", "__keyevent@0__:expired")[2] == 1


class TestConnections:
    def test_lookups_and_writes_of_clients_are_in_the_numbers_of_the_node(self):
        """A node that served only Redis clients had no hit ratio in Prometheus, and no hot keys."""
        with door() as (cache, port), Peer(port) as client:
            client.ask("SET", "a", "1")
            client.ask("MSET", "b", "2", "c", "3")
            client.ask("INCR", "n")
            assert client.ask("MGET", "a", "a", "missing") == [b"1", b"1", None]
            client.ask("CONFIG", "RESETSTAT")
            assert b"keyspace_hits:0\r\n" in client.ask("INFO", "stats")
            assert [cache.stats()[name] for name in ("hits", "misses", "writes")] == [2, 1, 4]
            assert [key for key, _ in cache.hot_keys()] == ["a", "missing"]

    def test_a_long_pipeline_is_answered_in_order_while_others_are_served(self):
        with door() as (_, port), Peer(port) as client, Peer(port) as other:
            count = 20_000
            client.send(*[[b"INCR", b"n"]] * count)
            assert other.ask("PING") == b"PONG"
            assert [client.read() for _ in range(count)] == list(range(1, count + 1))

    def test_a_client_that_reads_late_gets_every_reply(self):
        with door() as (cache, port), Peer(port) as client:
            cache["large"] = "x" * 30_000
            client.send(*[[b"GET", b"large"]] * 1_000)
            time.sleep(0.1)
            assert all(len(client.read()) == 30_000 for _ in range(1_000))
            assert client.ask("PING") == b"PONG"

    def test_a_client_may_send_a_whole_pipeline_before_it_reads(self):
        large = b"x" * 100_000
        with door() as (_, port), Peer(port) as client:
            client.ask("SET", "large", large)
            client.send(*[[b"GET", b"large"], [b"SET", b"other", large]] * 200)  # each way more than all buffers take
            assert [client.read() for _ in range(400)] == [large, b"OK"] * 200
            assert client.ask("PING") == b"PONG"

    def test_a_client_that_does_not_read_can_be_killed(self):
        with door() as (cache, port), Peer(port) as client, Peer(port) as other:
            cache["large"] = "x" * 900_000
            number = client.ask("CLIENT", "ID")
            client.send(*[[b"GET", b"large"]] * 100)
            time.sleep(0.1)
            assert other.ask("CLIENT", "KILL", "ID", number) == 1
            assert b"id=%d " % number not in other.ask("CLIENT", "LIST")

    def test_a_pipeline_for_large_values_does_not_fill_the_memory(self):
        with door() as (cache, port), Peer(port) as client, Peer(port) as other:
            cache["large"] = "x" * 900_000
            tracemalloc.start()
            try:
                client.send(*[[b"GET", b"large"]] * 300)
                assert [other.ask("PING") for _ in range(20)] == [b"PONG"] * 20
                assert tracemalloc.get_traced_memory()[1] < 50_000_000
            finally:
                tracemalloc.stop()
            assert all(len(client.read()) == 900_000 for _ in range(300))

    def test_no_command_is_refused_because_the_counts_begin_anew(self):
        with door() as (_, port), Peer(port) as client:
            client.ask_all([[b"PING"]] * 500)
            replies = client.ask_all([[b"CONFIG", b"RESETSTAT"], *[[b"INCR", b"n"]] * 500])
            assert replies == [b"OK", *range(1, 501)]

    def test_clients_are_accepted_after_a_want_of_files_though_others_are_busy(self, monkeypatch):
        accept, failures = socket.socket.accept, [errno.EMFILE] * 2

        def accept_later(listener):
            if failures:
                raise OSError(failures.pop(), "Too many open files")
            return accept(listener)

        with door() as (_, port), Peer(port) as busy:
            assert busy.ask("PING") == b"PONG"
            monkeypatch.setattr(socket.socket, "accept", accept_later)
            with Peer(port) as client, ThreadPoolExecutor(1) as thread:
                answer = thread.submit(client.ask, "PING")
                eventually(lambda: busy.ask("PING") and answer.done())
                assert answer.result() == b"PONG"

    def test_numbers_of_any_length_get_the_errors_of_redis(self):
        with door() as (_, port), Peer(port) as client:
            assert str(client.ask("SCAN", "1" * 5_000)) == "ERR invalid cursor"
            assert str(client.ask("INCRBYFLOAT", "n", "1" * 5_000)) == "ERR value is not a valid float"

    def test_a_reply_may_be_larger_than_all_buffers(self):
        with door() as (cache, port), Peer(port) as client:
            cache["large"] = "x" * 30_000
            assert sum(map(len, client.ask("MGET", *["large"] * 2_000))) == 60_000_000

    def test_increments_of_many_clients_add_up_on_one_node(self):
        def count(port):
            with Peer(port) as client:
                for _ in range(200):
                    client.ask("INCR", "n")

        with door() as (cache, port), ThreadPoolExecutor(5) as threads:
            list(threads.map(count, [port] * 5))
            assert cache["n"] == 1_000

    def test_a_transaction_runs_whole_or_not_at_all(self):
        with door() as (cache, port), redis.Redis(port=port) as client:

            def double(pipeline):
                value = int(pipeline.get("n"))
                if value == 1:
                    cache["n"] = 5  # a thread of Python comes in between
                pipeline.multi()
                pipeline.set("n", 2 * value)

            cache["n"] = 1
            client.transaction(double, "n")
            assert cache["n"] == "10"

    def test_a_client_that_wants_a_database_that_does_not_exist_cannot_change_another(self):
        """ioredis and phpredis go on after the error of SELECT. FLUSHDB then deleted what others had in database 0."""
        with door() as (cache, port), Peer(port) as client:
            cache["session"] = "Ada"
            replies = client.ask_all([[b"SELECT", b"16"], [b"FLUSHDB"], [b"SET", b"session", b"x"], [b"CLIENT", b"ID"]])
            assert str(replies[0]) == "ERR DB index is out of range"
            assert {str(reply) for reply in replies[1:3]} == {
                "ERR this client has selected a database that does not exist; there are 0 to 15"
            }
            assert replies[3] == 1
            assert cache["session"] == "Ada"
            assert client.ask_all([[b"SELECT", b"0"], [b"GET", b"session"]]) == [b"OK", b"Ada"]
            client.ask_all([[b"MULTI"], [b"SELECT", b"16"], [b"FLUSHDB"], [b"EXEC"]])
            assert cache["session"] == "Ada"

    def test_no_more_keys_expire_than_there_are(self):
        with door() as (_, port), Peer(port) as client:
            client.ask_all([[b"SET", b"a", b"x", b"EX", b"%d" % seconds] for seconds in range(100, 9_000, 100)])
            assert b"keys=1,expires=1," in client.ask("INFO", "keyspace")

    def test_every_command_that_errors_tell_to_ask_for_help_has_some(self):
        with door() as (_, port), Peer(port) as client:
            for name in ("CLIENT", "COMMAND", "CONFIG", "MEMORY", "OBJECT"):
                assert str(client.ask(name, "NOSUCH")) == f"ERR unknown subcommand 'NOSUCH'. Try {name} HELP."
                assert b"HELP: Returns one line about each subcommand." in client.ask(name, "HELP")

    def test_djangos_own_redis_backend_works(self):
        program = """if True:
            import sys
            from django.core.cache.backends.redis import RedisCache
            backend = RedisCache(f"redis://127.0.0.1:{sys.argv[1]}", {"KEY_PREFIX": "shop"})
            backend.set_many({"user": {"name": "Ada"}, "n": 1}, timeout=60)
            assert backend.incr("n") == 2
            assert backend.get_many(["user", "n", "x"]) == {"user": {"name": "Ada"}, "n": 2}
            assert not backend.add("n", 5)
            assert backend.touch("n", 100)
        """
        with door() as (cache, port):
            subprocess.run([sys.executable, "-c", program, str(port)], check=True)
            assert 90 <= cache.ttl("shop:1:n") <= 100

    def test_a_client_may_do_without_replies(self):
        with door() as (_, port), Peer(port) as client:
            client.send([b"CLIENT", b"REPLY", b"SKIP"], [b"ECHO", b"skipped"], [b"ECHO", b"a"])
            assert client.read() == b"a"
            client.send(
                [b"CLIENT", b"REPLY", b"OFF"], [b"SET", b"a", b"1"], [b"CLIENT", b"REPLY", b"ON"], [b"GET", b"a"]
            )
            assert [client.read(), client.read()] == [b"OK", b"1"]

    def test_http_closes_the_connection(self):
        with door() as (cache, port):
            for method in (b"POST", b"GET"):
                with Peer(port) as client:
                    client.socket.sendall(method + b" / HTTP/1.1\r\nHost: x\r\n\r\nSET a 1\r\n")
                    while (reply := client.read()) != "closed":
                        assert isinstance(reply, hiredis.ReplyError)
            assert not cache

    def test_bytes_that_are_no_commands_close_the_connection_with_an_error(self):
        with door() as (_, port), Peer(port) as client:
            client.socket.sendall(encoded([b"PING"]) + b"*1\r\nfoo\r\n")
            assert client.read() == b"PONG"
            assert str(client.read()) == "ERR Protocol error: expected '$', got 'f'"
            assert client.read() == "closed"

    def test_what_a_client_was_told_is_written_is_on_the_other_nodes_though_its_node_closes(self):
        with LocalCluster(2, resp="127.0.0.1:0") as (here, there):
            assert here.wait_ready()
            with Peer(int(here.status()["resp"].rpartition(":")[2])) as client, ThreadPoolExecutor(1) as pool:
                closing, count = None, 0
                while client.ask("SET", f"k{count}", "x") == b"OK":
                    count += 1
                    if count == 100:
                        closing = pool.submit(here.close)
                    time.sleep(0.0005)
                assert closing is not None
                closing.result(10)
                eventually(lambda: all(f"k{number}" in there for number in range(count)))

    def test_a_closed_node_closes_its_port_and_may_open_it_again(self):
        with door(resp=f"127.0.0.1:{free_port()}") as (node, port), Peer(port) as client:
            assert client.ask("PING") == b"PONG"
            node.close()
            assert client.read() == "closed"
            with pytest.raises(ConnectionRefusedError):
                Peer(port)
            with node:
                port = int(node.status()["resp"].rpartition(":")[2])
                with Peer(port) as again:
                    assert again.ask("PING") == b"PONG"


class TestTracking:
    def test_a_client_is_notified_when_a_key_changes_that_it_has_read(self):
        with door() as (cache, port), Peer(port, protocol=3) as reader, Peer(port) as writer:
            assert reader.ask("CLIENT", "TRACKING", "ON") == b"OK"
            cache["a"] = "old"
            assert reader.ask("GET", "a") == b"old"
            writer.ask("MSET", "a", "new", "b", "1")
            assert reader.read() == [b"invalidate", [b"a"]]
            writer.ask("SET", "a", "newer")  # it has not read this one
            assert reader.ask("GET", "a") == b"newer"
            del cache["a"]
            assert reader.read() == [b"invalidate", [b"a"]]
            writer.ask("FLUSHALL")
            assert reader.read() == [b"invalidate", None]

    def test_clients_that_have_gone_are_forgotten(self):
        with door() as (node, port):
            for _ in range(30):
                with Peer(port, protocol=3) as reader:
                    reader.ask("CLIENT", "TRACKING", "ON")
                    reader.ask("GET", "a")
            assert len(node._lifecycle.driver.clients["resp"]._server.readers._of[b"a"]) < 10

    def test_a_client_is_notified_of_the_last_change_by_a_handler_that_is_stopped(self):
        with door() as (cache, port), Peer(port, protocol=3) as reader:
            reader.ask("CLIENT", "TRACKING", "ON", "BCAST")
            cache.on("set", call=lambda event: cache.set(str(event.value + 1), event.value + 1))
            cache["0"] = 0
            reported = []
            while len(reported) < 102:
                reported += reader.read()[1]
            assert reported == [b"%d" % number for number in range(102)]
            assert len(cache) == 102

    def test_a_client_is_sent_the_name_that_it_used_for_a_very_long_key(self):
        with door() as (cache, port), Peer(port, protocol=3) as reader:
            name = "search:" + "x" * 2_000
            cache[name] = "old"
            reader.ask("CLIENT", "TRACKING", "ON")
            assert reader.ask("GET", name) == b"old"
            cache[name] = "new"
            assert reader.read() == [b"invalidate", [name.encode()]]

    def test_a_client_with_a_prefix_is_notified_that_all_has_changed_if_a_very_long_key_has(self):
        with door() as (cache, port), Peer(port, protocol=3) as reader:
            reader.ask("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "search:")
            for name in ("search:" + "x" * 2_000, "search:" + "\u044f" * 1_000):
                cache[name] = 1
                assert reader.read() == [b"invalidate", None]

    def test_a_change_by_another_node_is_reported(self):
        with LocalCluster(2, resp="127.0.0.1:0") as cluster:
            here, there = cluster
            here["a"] = 1
            assert cluster.converged()
            with Peer(int(there.status()["resp"].rpartition(":")[2]), protocol=3) as reader:
                reader.ask("CLIENT", "TRACKING", "ON")
                assert reader.ask("GET", "a") == b"1"
                here["a"] = 2
                assert reader.read() == [b"invalidate", [b"a"]]
                assert reader.ask("GET", "a") == b"2"

    def test_a_client_of_the_old_protocol_hears_it_on_a_second_connection(self):
        with door() as (cache, port), Peer(port) as reader, Peer(port) as ears:
            number = ears.ask("CLIENT", "ID")
            assert ears.ask("SUBSCRIBE", "__redis__:invalidate") == [b"subscribe", b"__redis__:invalidate", 1]
            assert reader.ask("CLIENT", "TRACKING", "ON", "REDIRECT", number) == b"OK"
            assert reader.ask("GET", "a") is None
            cache["a"] = 1
            assert ears.read() == [b"message", b"__redis__:invalidate", [b"a"]]

    def test_the_choice_of_what_is_tracked_holds_for_a_whole_transaction(self):
        with door() as (cache, port), Peer(port, protocol=3) as client:
            client.ask("CLIENT", "TRACKING", "ON", "OPTIN")
            client.ask("CLIENT", "CACHING", "YES")
            client.ask_all([[b"MULTI"], [b"GET", b"a"], [b"GET", b"b"], [b"EXEC"], [b"GET", b"c"]])
            for key in ("c", "b", "a"):
                cache[key] = 1
            assert [client.read(), client.read()] == [[b"invalidate", [b"b"]], [b"invalidate", [b"a"]]]

    def test_prefixes_and_own_changes_can_be_chosen(self):
        with door() as (cache, port), Peer(port, protocol=3) as client:
            client.ask("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "user:", "NOLOOP")
            client.ask("SET", "user:1", 1)
            cache["page:1"] = cache["user:2"] = 1
            assert client.read() == [b"invalidate", [b"user:2"]]
            assert client.ask("CLIENT", "TRACKINGINFO")[b"prefixes"] == [b"user:"]
            assert client.ask("CLIENT", "TRACKING", "OFF") == b"OK"

    def test_a_client_with_prefixes_gets_one_message_for_each(self):
        with door() as (_, port), Peer(port, protocol=3) as client, Peer(port) as writer:
            client.ask("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "a:", "PREFIX", "b:")
            writer.ask("MSET", "a:1", 1, "b:1", 1, "a:2", 1, "c:1", 1, "a:1", 2)
            assert [client.read(), client.read()] == [[b"invalidate", [b"a:1", b"a:2"]], [b"invalidate", [b"b:1"]]]
            assert client.ask("PING") == b"PONG"

    @pytest.mark.parametrize("database", [0, 1])
    @pytest.mark.parametrize("flush", [b"FLUSHDB", b"FLUSHALL"])
    def test_the_invalidation_of_a_flush_follows_its_reply(self, database, flush):
        with door() as (_, port), Peer(port, protocol=3) as client:
            client.ask("SELECT", database)
            client.ask("SET", "a", 1)
            client.ask("CLIENT", "TRACKING", "ON")
            client.ask_all([[b"GET", b"a"], [b"MULTI"], [flush]])
            assert [client.ask("EXEC"), client.read()] == [[b"OK"], [b"invalidate", None]]
            assert [client.ask(flush), client.read()] == [b"OK", [b"invalidate", None]]
            assert client.ask("PING") == b"PONG"

    def test_a_client_with_a_prefix_may_ask_for_all_keys_later(self):
        with door() as (cache, port), Peer(port, protocol=3) as client:
            client.ask("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "user:")
            client.ask("CLIENT", "TRACKING", "ON", "BCAST")
            cache["page:1"] = 1
            assert client.read() == [b"invalidate", [b"page:1"]]

    def test_of_clients_that_write_at_once_each_hears_of_the_other_only(self):
        with door() as (cache, port), Peer(port, protocol=3) as one, Peer(port, protocol=3) as two, Peer(port) as busy:
            cache["large"] = "x" * 30_000
            for client in (one, two):
                client.ask("CLIENT", "TRACKING", "ON", "BCAST", "NOLOOP")
            busy.send([b"MGET", *[b"large"] * 2_000])  # meanwhile both others write, and are served in one turn
            one.send([b"SET", b"of one", b"1"])
            two.send([b"SET", b"of two", b"1"])
            heard = [[client.read(), client.read()] for client in (one, two)]
            assert all(b"OK" in each for each in heard)
            assert [b"invalidate", [b"of two"]] in heard[0]
            assert [b"invalidate", [b"of one"]] in heard[1]

    def test_redis_py_keeps_a_near_cache(self):
        with door() as (cache, port):
            config = redis.cache.CacheConfig()
            with redis.Redis(port=port, protocol=3, cache_config=config, decode_responses=True) as client:
                cache["a"] = "old"
                assert client.get("a") == client.get("a") == "old"
                hits = client.info("stats")["keyspace_hits"]
                assert client.get("a") == "old"
                assert client.info("stats")["keyspace_hits"] == hits
                cache["a"] = "new"
                eventually(lambda: client.get("a") == "new")

    def test_events_of_keys_can_be_subscribed_to(self):
        with door() as (cache, port), Peer(port) as client:
            client.ask("PSUBSCRIBE", "__keyevent@0__:*")
            cache.set("a", 1, ttl=0.05)
            assert client.read() == [b"pmessage", b"__keyevent@0__:*", b"__keyevent@0__:set", b"a"]
            assert client.read() == [b"pmessage", b"__keyevent@0__:*", b"__keyevent@0__:expired", b"a"]
            assert "are allowed in this context" in str(client.ask("GET", "a"))

    def test_clients_with_many_patterns_do_not_hold_up_the_node(self):
        with door() as (cache, port), Peer(port) as client, Peer(port) as other:
            client.ask("PSUBSCRIBE", *[f"__keyspace@0__:user:{number}:*" for number in range(2_000)])
            began = time.process_time()
            for number in range(200):
                cache[f"user:{number}:name"] = "Ada"
            assert other.ask("PING") == b"PONG"
            assert time.process_time() - began < 2


class TestSafety:
    def test_no_command_takes_more_memory_or_time_than_it_needs(self, monkeypatch):
        monkeypatch.setattr("crdtcache.server.redis.string_commands.LARGEST", 1_000)
        monkeypatch.setattr("crdtcache.server.redis.connection_commands.LARGEST", 1_000)
        monkeypatch.setattr("crdtcache.server.redis.client.LARGEST", 1_000)
        with door() as (cache, port), Peer(port) as client:
            cache["large"] = "x" * 600
            assert "ask for fewer keys" in str(client.ask("MGET", "large", "large"))
            client.ask_all([[b"MULTI"], [b"GET", b"large"], [b"GET", b"large"]])
            first, second = client.ask("EXEC")
            assert (len(first), "the command has run" in str(second)) == (600, True)
            client.ask("MULTI")
            assert "takes more than 1000 bytes" in str(client.ask("SET", "a", "x" * 2_000))
            assert str(client.ask("EXEC")).startswith("EXECABORT")
            assert "a pattern has at most" in str(client.ask("KEYS", "a*" * 100_000))

    def test_beyond_this_machine_a_password_and_tls_are_needed(self):
        for place in ("0.0.0.0:6379", "*:6379", "redis://:hush@10.0.0.1", "[::]:6379"):
            with pytest.raises(ConfigError, match=r"can be reached from other machines without .*TLS.*rediss://"):
                Node(resp=place)
        assert (
            Node(resp="rediss://:hush@0.0.0.0?cert=a&key=b").status()["settings"]["resp"]
            == "rediss://:***@0.0.0.0:6379"
        )
        assert Node(resp="0.0.0.0:6379", insecure=True).status()["settings"]["resp"] == "0.0.0.0:6379"

    def test_a_wrong_address_is_an_error_that_never_shows_the_password(self):
        for place in (
            6379,
            "127.0.0.1:x",
            "redis://:hush@",
            "redis://:hush@a?x=1",
            "http://:hush@a",
            "rediss://:hush@a",
        ):
            with pytest.raises(ConfigError, match="resp=") as caught:
                Node(resp=place)
            assert "hush" not in str(caught.value)
        assert str(read_redis("localhost", "resp").address) == "localhost:6379"

    def test_a_stranger_gets_nothing_without_the_password(self):
        with door(resp="redis://:hush%21@127.0.0.1:0") as (_, port), Peer(port) as client:
            assert str(client.ask("GET", "a")) == "NOAUTH Authentication required."
            assert str(client.ask("AUTH", "wrong")).startswith("WRONGPASS ")
            assert str(client.ask("HELLO", 3)).startswith("NOAUTH ")
            assert client.ask("HELLO", 3, "AUTH", "default", "hush!")[b"server"] == b"redis"
            assert client.ask("SET", "a", 1) == b"OK"
            with redis.Redis(port=port, password="hush!") as other:
                assert other.get("a") == b"1"

    def test_a_client_need_not_wait_for_the_answer_to_its_password(self):
        large = b"x" * 20_000
        with door(resp="redis://:hush@127.0.0.1:0") as (_, port), Peer(port) as client:
            replies = client.ask_all([[b"AUTH", b"hush"], [b"SET", b"a", large], [b"GET", b"a"]])
            assert replies == [b"OK", b"OK", large]

    def test_a_stranger_that_made_room_ends_no_other_connection(self):
        with door(resp="redis://:hush@127.0.0.1:0") as (node, port), Peer(port) as member, ExitStack() as stack:
            door_, place = node._lifecycle.driver.clients["resp"], ("127.0.0.1", port)
            door_._server.most_clients = 2
            assert member.ask("AUTH", "hush") == b"OK"
            stranger = stack.enter_context(socket.create_connection(place))
            eventually(lambda: len(door_._connections) == 2)
            with (
                node._assembly.state.lock
            ):  # the network waits, and then finds both at once: a new client, and bytes of the stranger
                member.send([b"GET", b"a"])
                time.sleep(0.1)
                list(door_._connections.values())[1].blocked = True  # it does not read
                stack.enter_context(socket.create_connection(place))
                stranger.sendall(b"x")
            assert (member.read(), member.ask("PING")) == (None, b"PONG")

    def test_strangers_cannot_keep_clients_out(self):
        with door(resp="redis://:hush@127.0.0.1:0") as (node, port), ExitStack() as stack:
            node._lifecycle.driver.clients["resp"]._server.most_clients = 3
            member = stack.enter_context(Peer(port))
            assert member.ask("AUTH", "hush") == b"OK"
            strangers = [stack.enter_context(Peer(port)) for _ in range(3)]
            assert strangers[0].read() == "closed"  # the oldest one made room
            assert member.ask("PING") == b"PONG"
            assert strangers[2].ask("AUTH", "hush") == b"OK"

    def test_tls(self, tmp_path):
        own = Authority(tmp_path).issue("localhost")
        with door(resp=f"rediss://:hush@127.0.0.1:0?cert={own.cert}&key={own.key}") as (cache, port):
            with redis.Redis(port=port, password="hush", ssl=True, ssl_cert_reqs="none") as client:
                client.set("a", "x" * 30_000)
                assert client.get("a") == b"x" * 30_000 == cache["a"].encode()
            with Peer(port) as plain:
                assert plain.ask("AUTH", "hush") != b"OK"

    def test_a_probe_that_resets_its_connection_ends_no_other_one(self, tmp_path, monkeypatch):
        probing = threading.Lock()
        admits = RedisPort._admits

        def admits_after_the_reset(*args):
            with probing:  # after a reset within `wrap_socket`, Python warns of the socket that it frees
                return admits(*args)

        monkeypatch.setattr(RedisPort, "_admits", admits_after_the_reset)
        own = Authority(tmp_path).issue("localhost")
        with door(resp=f"rediss://:hush@127.0.0.1:0?cert={own.cert}&key={own.key}") as (node, port):
            client = redis.Redis(port=port, password="hush", ssl=True, ssl_cert_reqs="none")
            assert client.ping()
            for _ in range(20):
                with probing, socket.create_connection(("127.0.0.1", port)) as probe:
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            assert client.ping()
            client.close()
            assert not node.status()["conditions"]

    def test_another_worker_takes_the_port_over(self):
        place, listen = (f"127.0.0.1:{free_port()}" for _ in range(2))
        with Node([listen], listen=listen, resp=place) as first, Node([listen], listen=listen, resp=place) as second:
            assert (first.status()["resp"], second.status()["resp"]) == (place, "")
            first["a"] = 1
            assert second.wait_ready()
            first.close()
            eventually(lambda: second.status()["resp"] == place)
            with Peer(int(place.rpartition(":")[2])) as client:
                assert client.ask("GET", "a") == b"1"

    def test_a_taken_port_is_an_error_unless_another_worker_has_it(self):
        with door() as (_, port), pytest.raises(ConfigError, match=rf"port {port} is in use"):
            Node(listen=None, resp=f"127.0.0.1:{port}", cluster="another").start()

    def test_a_worker_that_has_inherited_only_this_port_has_it(self):
        """The next worker got the port for nodes, so it took the owner of this one for a foreign program."""
        with door() as (node, port), Node(listen=None, resp=f"127.0.0.1:{port}", cluster=node.cluster) as second:
            assert second.status()["resp"] == ""
