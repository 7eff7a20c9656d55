"""`overflow=` beside real Redis servers."""

import logging
import os
import signal
import time
from contextlib import ExitStack

import pytest

from crdtcache import ConfigError, Node
from crdtcache.node import assembly_of
from crdtcache.storage import evicted_values
from crdtcache.storage.overflow import threads
from crdtcache.timeouts import TIMEOUTS
from tests.redis_servers import RedisServer, redis_cluster
from tests.system.contrib.support import script
from tests.waiting import eventually

OLD, NEW = "the old secret of these tests", "the new secret of these tests"


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "overflow_answer_s", 30)
    monkeypatch.setattr(TIMEOUTS, "slow_overflow_s", 30)


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "overflow_round_s", 0.02)
    monkeypatch.setattr(TIMEOUTS, "overflow_retry_s", 0.02)
    with RedisServer(password="sesame") as running:
        yield running


def lone(server, **options):
    return Node(**{"listen": None, "control": False, "maxsize": 2, "overflow": server.url, **options})


def written(*nodes):
    def is_empty(parts):
        with parts.state.lock:
            return not any(parts.roles.overflow_store.waiting())

    eventually(lambda: all(is_empty(assembly_of(node)) for node in nodes))


def fill(node, count=10, ttl=None):
    for number in range(count):
        node.set(f"key:{number}", f"value {number}", ttl)
    written(node)


def record_of(server, node, key):
    [name] = server.client.keys(f"*{node.version(key)}")
    return name


def says(node, text):
    return any(text in line for line in node.status()["conditions"])


@pytest.mark.parametrize("secret", [None, OLD])
def test_values_of_all_kinds_come_back(server, secret):
    values = {"a": "", b"b": b"\0", 3: "ü", ("d", 4): {"x": [1.5]}, "e": None, "f": 7, "g": os.urandom(2_000_000)}
    with lone(server, secret=secret) as node:
        node.update(values)
        node.set("tagged", "page", tags=["pages"])
        fill(node)
        assert {key: node.fetch(key, "missing") for key in values} == values
        assert (node.fetch("tagged"), node.status()["conditions"]) == ("page", [])


@pytest.mark.parametrize("secret", [None, OLD])
def test_a_changed_or_swapped_record_is_a_miss(server, secret):
    with lone(server, secret=secret) as node:
        fill(node)
        names = [record_of(server, node, f"key:{number}") for number in range(5)]
        good = server.client.get(names[0])
        assert (b"value" in good) == (secret is None)
        server.client.mset(dict(zip(names, [good[:-1] + bytes([good[-1] ^ 1]), good, b"", good[:5]], strict=False)))
        assert [node.fetch(f"key:{number}") for number in range(5)] == [None] * 4 + ["value 4"]
        assert says(node, "damaged")


def test_with_a_disk_values_outlive_a_restart_and_a_change_of_the_secret(server, tmp_path):
    with lone(server, path=tmp_path, secret=OLD) as node:
        fill(node)
    with lone(server, path=tmp_path, secret=[NEW, OLD]) as node:
        assert [node.fetch(f"key:{number}") for number in range(10)] == [f"value {number}" for number in range(10)]
    assert not (tmp_path / "values").exists()


def test_values_that_the_disk_had_before_the_store_stay_until_they_are_deleted(server, tmp_path):
    values = {number: os.urandom(50_000 if number % 2 else 50) for number in range(10)}
    with lone(server, path=tmp_path, overflow=None) as node:
        node.update(values)
        node.update(a=1, b=2)
    for overflow in (server.url, None, server.url):  # with a rollback
        with lone(server, path=tmp_path, overflow=overflow) as node:
            assert {key: node.fetch(key) for key in values} == values
            assert node.status()["conditions"] == []
    with lone(server, path=tmp_path) as node:
        node[0] = "new"
        fill(node)
        assert node.fetch(0) == "new"
        node.clear()
        eventually(lambda: not list(tmp_path.glob("values/*")))
        fill(node)
        assert node.fetch("key:0") == "value 0"


def test_records_follow_touches_rewrites_deletes_and_clears(server):
    with lone(server) as node:
        fill(node, ttl=100)
        names = [record_of(server, node, f"key:{number}") for number in range(8)]
        assert server.client.ttl(names[0]) <= 160
        node.touch("key:0", 5_000)
        node["key:1"] = "new"
        del node["key:2"]
        assert node.fetch("key:3")
        del node["key:3"]
        assert node.fetch("key:4")
        node.touch("key:4", 5_000)
        node.update(dict.fromkeys("abcdef"))
        eventually(lambda: not server.client.exists(*names[1:4]))
        eventually(lambda: min(server.client.ttl(names[0]), server.client.ttl(names[4])) > 4_000)
        assert server.client.exists(*names[5:]) == 3
        node.clear()
        eventually(lambda: server.client.dbsize() == 0)


def test_the_record_of_an_entry_without_a_ttl_is_renewed(server, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "overflow_sweep_s", 0)
    with lone(server) as node:
        fill(node)
        server.client.expire(name := record_of(server, node, "key:0"), 1_000)
        eventually(lambda: 80_000 < server.client.ttl(name) <= 86_400)


def test_a_regional_value_stays_out_of_the_store(server):
    with lone(server) as node:
        node.namespace("people", regional=True)["ada"] = "personal"
        fill(node)
    assert b"personal" not in b"".join(server.client.mget(server.client.keys()))


@pytest.mark.parametrize("follows", [False, True])
def test_a_batch_is_read_in_few_round_trips(server, follows):
    with ExitStack() as stack:
        node = replica = stack.enter_context(lone(server, listen="127.0.0.1:0", maxsize=200))
        if follows:
            node = stack.enter_context(Node(peers=[replica.status()["address"]], follow=True, control=False))
            assert node.wait_ready(60)
        warm = replica.cached(key="key:{number}")(lambda number: f"value {number}")
        for number in range(300):
            warm(number)
        written(replica)

        @node.cached_many(key="key:{numbers}")
        def load(numbers):
            return dict.fromkeys(numbers, "loaded")

        assert load(list(range(50))) == {number: f"value {number}" for number in range(50)}
        assert server.calls("mget") <= 2


def test_a_full_store_is_still_read_and_gets_the_waiting_values_later(server):
    with lone(server) as node:
        fill(node)
        server.client.config_set("maxmemory", 1)
        node.update(dict.fromkeys("abcdef", "late"))
        eventually(lambda: says(node, "maxmemory"))
        assert node.fetch("key:0") == "value 0"
        server.client.config_set("maxmemory", 0)
        eventually(lambda: not node.status()["conditions"])
        written(node)
        assert node.fetch("a") == "late"


def test_a_value_that_the_store_refuses_does_not_block_the_later_ones_for_ever(server, monkeypatch):
    monkeypatch.setattr(evicted_values, "_WAITING_BYTES", 50_000)
    server.client.config_set("proto-max-bulk-len", "1mb")
    with lone(server) as node:
        node.update({"large": bytes(2_000_000), "a": 1, "b": 2})
        eventually(lambda: says(node, "fails"))
        node.update(dict.fromkeys(range(100), "x" * 1_000))
        written(node)
        assert record_of(server, node, 0)


def test_an_emptied_store_gives_misses_and_a_condition(server):
    with lone(server) as node:
        fill(node)
        server.client.flushall()
        assert node.fetch("key:0") is None
        eventually(lambda: says(node, "lacks evicted values"))


def test_a_frozen_store_blocks_no_write_and_the_queues_stay_bounded(server, monkeypatch):
    monkeypatch.setattr(evicted_values, "_WAITING_BYTES", 50_000)
    monkeypatch.setattr(threads, "_MOST_NOTES", 10)
    with lone(server) as node:
        fill(node)
        server.process.send_signal(signal.SIGSTOP)
        began, store = time.monotonic(), assembly_of(node).roles.overflow_store
        for number in range(1_000):
            node[number % 500] = "x" * 1_000
        assert node.fetch("key:0", timeout=0.05) is None
        assert time.monotonic() - began < 15
        assert sum(map(len, store.waiting())) <= 100
        assert len(store._notes) <= 10
        server.process.send_signal(signal.SIGCONT)
        assert node.fetch("key:1", timeout=60) == "value 1"
        eventually(lambda: says(node, "some were dropped"))


@pytest.mark.parametrize("is_frozen", [False, True])
def test_a_store_that_is_away_gives_misses_until_it_is_back(server, is_frozen):
    with lone(server, overflow=f"{server.url}?socket_timeout=0.2") as node:
        fill(node)
        server.client.save()
        server.process.send_signal(signal.SIGSTOP) if is_frozen else server.kill()
        assert node.fetch("key:0", timeout=0.5) is None
        eventually(lambda: says(node, "fails"))
        server.process.send_signal(signal.SIGCONT) if is_frozen else server.start()
        eventually(lambda: node.fetch("key:0") == "value 0" and not says(node, "fails"))


def test_no_password_is_shown(server, caplog):
    caplog.set_level(logging.DEBUG, "crdtcache")
    with lone(server, overflow=server.url.replace("sesame", "wrong-sesame")) as node:
        node.update(dict.fromkeys("abcdef"))
        eventually(lambda: says(node, "fails"))
        assert "sesame" not in f"{node.status()} {node!r}"
    assert "up to 4 are lost" in caplog.text
    assert "sesame" not in caplog.text


@pytest.mark.parametrize(
    "rest", [":sesame@", ":sesame/1@localhost", ":sesame@localhost:port", "localhost?sesame=1", "localhost/sesame"]
)
def test_a_wrong_url_is_refused_without_being_quoted(rest, monkeypatch):
    monkeypatch.setenv("CRDTCACHE_OVERFLOW", f"redis://{rest}")
    with pytest.raises(ConfigError, match="CRDTCACHE_OVERFLOW") as caught:
        Node.from_env()
    assert "sesame" not in str(caught.value)


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize("sharing", [False, True, "process"])
def test_a_forked_worker_finds_the_values(server, sharing):
    script(f"""
    import os, warnings, redis
    from crdtcache import Node
    from tests.waiting import eventually
    warnings.simplefilter("ignore", DeprecationWarning)  # of a fork beside threads
    options = dict(cluster="store-{server.port}", listen="127.0.0.1:0", maxsize=5, secret={OLD!r})
    with Node(overflow={server.url!r}, one_copy_per_host={sharing!r}, **options) as node:
        assert node.wait_ready(60)
        node.update({{number: [number] for number in range(50)}})
        with redis.from_url({server.url!r}) as client:
            eventually(lambda: client.dbsize() >= 45)
        if not (child := os.fork()):
            os._exit(any(node.fetch(number) != [number] for number in range(50)))
        assert os.waitpid(child, 0)[1] == 0
        assert all(node.fetch(number) == [number] for number in range(50))
    """)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("is_cluster", [False, True])
def test_twenty_times_the_memory_outlives_a_deploy_and_an_old_snapshot_gives_no_old_value(is_cluster):
    with ExitStack() as stack:
        servers = stack.enter_context(redis_cluster()) if is_cluster else [stack.enter_context(RedisServer())]
        nodes, values = [], {}

        def join():
            peers = [node.status()["address"] for node in nodes] or None
            options = {"listen": "127.0.0.1:0", "maxsize": None, "max_bytes": 1_000_000, "secret": OLD}
            nodes.append(stack.enter_context(lone(servers[0], peers=peers, **options)))
            assert nodes[-1].wait_ready(60)

        def write(keys):
            for key in keys:
                nodes[key % 3][key] = values[key] = os.urandom(20_000)
                if key % 10 == 0:
                    assert nodes[key % 3].wait_replicated(to="all", timeout=60)
            assert all(node.wait_replicated(to="all", timeout=60) for node in nodes)

        for _ in range(3):
            join()
        write(range(1_000))
        for _ in range(3):
            join()
            nodes.pop(0).close()
        found = sum(nodes[key % 3].fetch(key) == value for key, value in values.items())
        writes = sum(each.calls("set") for each in servers)
        print(f"found {found} of 1000 values, after {writes} writes")
        assert found >= 990
        assert writes <= 1_300

        for each in servers:
            each.client.save()
        for key in range(100):
            del nodes[0][key], values[key]
        write(range(100, 300))
        written(*nodes)
        for each in servers:
            each.kill()
            each.start()
        eventually(lambda: all(node.fetch(key) for node in nodes for key in range(500, 520)))
        assert [key for key in range(400) if nodes[key % 3].fetch(key) not in (None, values.get(key))] == []
