"""No answer is no miss: lookups of evicted values while their store, a shard of it, or their disk is silent."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from redis.crc import key_slot

from crdtcache import ConfigError, NoAnswer, Node
from crdtcache.cli.commands import main
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib._shared.outages import USUAL, strictly
from crdtcache.node import assembly_of
from crdtcache.storage import evicted_values
from crdtcache.storage.value_log.log import ValueLog
from crdtcache.timeouts import TIMEOUTS
from tests.redis_servers import RedisServer, frozen, redis_cluster, replicated
from tests.system.storage.test_overflow_store import fill, lone, record_of, says, written
from tests.waiting import eventually

SESSION, HASTY = strictly(USUAL._replace(outage_s=60)), strictly(USUAL._replace(outage_s=0.2))
PAGE = USUAL._replace(outage_s=60, value_s=60)


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    for name in ("overflow_round_s", "overflow_retry_s", "values_retry_s"):
        monkeypatch.setattr(TIMEOUTS, name, 0.02)
    monkeypatch.setattr(TIMEOUTS, "overflow_answer_s", 0.5)
    monkeypatch.setattr(TIMEOUTS, "slow_overflow_s", 30)


@pytest.fixture
def stack():
    with ExitStack() as entered:
        yield entered


def reader_of(replica, stack, *, follows):
    """What an adapter looks keys up with: in the replica itself, or in a follower of it."""
    if follows:
        replica = stack.enter_context(Node(peers=[replica.status()["address"]], follow=True, control=False))
    return FirstUse(replica, 60)


def found(node, numbers):
    return [number for number in numbers if node.fetch(f"key:{number}", timeout=60) == f"value {number}"]


@pytest.mark.parametrize("follows", [False, True])
@pytest.mark.parametrize("fault", ["frozen", "killed"])
def test_a_session_waits_for_a_silent_store_and_then_raises_and_a_page_misses(stack, follows, fault):
    server, pool = stack.enter_context(RedisServer()), stack.enter_context(ThreadPoolExecutor(3))
    replica = stack.enter_context(lone(server, listen="127.0.0.1:0", maxsize=10))
    fill(replica, 30)
    reader = reader_of(replica, stack, follows=follows)
    server.client.delete(record_of(server, replica, "key:9"))
    server.client.save()
    with ExitStack() as outage:
        if fault == "frozen":
            outage.enter_context(frozen(server.process))
        else:
            server.kill()
            outage.callback(server.start)
        waiting = [
            pool.submit(reader.fetch, "key:0", None, SESSION),
            pool.submit(asyncio.run, reader.afetch("key:1", None, SESSION)),
            pool.submit(reader.node().fetch, "key:2", timeout=60),
        ]
        began = time.monotonic()
        assert reader.fetch("key:3", "missed", PAGE) == "missed"
        assert reader.node().get_or_set("key:4", lambda: "loaded") == "loaded"
        assert reader.fetch("never written", "missed", SESSION) == "missed"
        assert time.monotonic() - began < 30
        with pytest.raises(NoAnswer, match="silent"):
            reader.fetch("key:5", None, HASTY)
        with pytest.raises(NoAnswer, match="silent"):
            asyncio.run(reader.afetch("key:9", None, HASTY))
        assert not any(each.done() for each in waiting)
    assert [each.result(60) for each in waiting] == ["value 0", "value 1", "value 2"]
    assert reader.fetch("key:9", "lost", SESSION) == "lost"


def test_a_long_outage_delays_only_its_first_requests_and_a_log_out_ends_the_wait(stack):
    server, pool = stack.enter_context(RedisServer()), stack.enter_context(ThreadPoolExecutor(1))
    node = stack.enter_context(lone(server))
    fill(node)
    server.kill()
    reader, began = FirstUse(node, 0), time.monotonic()
    waiting = pool.submit(reader.fetch, "key:0", "gone", SESSION)
    for _ in range(100):
        with pytest.raises(NoAnswer):
            reader.fetch("key:1", None, strictly(USUAL._replace(outage_s=0.5)))
    assert time.monotonic() - began < 25
    del node["key:0"]
    assert waiting.result(30) == "gone"


def test_the_command_get_tells_a_silent_store_from_a_miss(stack, capsys):
    server = stack.enter_context(RedisServer())
    node = stack.enter_context(lone(server, listen="127.0.0.1:0", control=True))
    fill(node)
    server.kill()
    for key, message in [("key:0", "does not answer"), ("never written", "is not here")]:
        assert main(["get", key, "--node", node.name]) == 1
        assert message in capsys.readouterr().err


def test_a_peer_answers_for_a_silent_store(stack):
    server = stack.enter_context(RedisServer())
    small = stack.enter_context(lone(server, listen="127.0.0.1:0"))
    large = stack.enter_context(lone(server, listen="127.0.0.1:0", maxsize=99, peers=[small.status()["address"]]))
    assert large.wait_ready(60)
    fill(large)
    assert large.wait_replicated(to="all", timeout=60)
    written(small)
    server.kill()
    assert FirstUse(small, 0).fetch("key:0", None, SESSION) == "value 0"


@pytest.mark.parametrize("fault", ["hangs", "fails"])
@pytest.mark.parametrize("asker", ["replica", "follower"])
def test_a_silent_disk_is_no_miss_either(stack, tmp_path, monkeypatch, fault, asker):
    monkeypatch.setattr(TIMEOUTS, "silent_disk_s", 0.2)
    with Node(listen=None, control=False, maxsize=10, path=tmp_path) as node:
        node.update({f"key:{number}": f"value {number}" for number in range(30)})
    replica = stack.enter_context(Node(listen="127.0.0.1:0", control=False, maxsize=10, path=tmp_path))
    assert replica.wait_ready(60)
    eventually(lambda: not any(assembly_of(replica).roles.disk.evicted.waiting()))
    reader, read, works = reader_of(replica, stack, follows=asker == "follower"), ValueLog.read, threading.Event()
    stack.callback(works.set)

    def faulty(*arguments):
        if fault == "fails" and not works.is_set():
            raise OSError(5, "Input/output error")
        return works.wait() and read(*arguments)

    monkeypatch.setattr(ValueLog, "read_small", lambda *_, **__: None)
    monkeypatch.setattr(ValueLog, "read", faulty)
    with pytest.raises(NoAnswer):
        reader.fetch("key:0", None, HASTY._replace(value_s=0.5))
    began = time.monotonic()
    assert reader.fetch("key:1", "missed", PAGE) == "missed"
    assert time.monotonic() - began < 30
    works.set()
    assert reader.fetch("key:2", None, SESSION) == "value 2"


@pytest.mark.slow
def test_the_hanging_disk_of_a_peer_is_no_miss(stack, tmp_path, monkeypatch):
    keeper = stack.enter_context(Node(listen="127.0.0.1:0", control=False, maxsize=2, path=tmp_path))
    keeper.update({f"key:{number}": f"value {number}" for number in range(10)})
    node = stack.enter_context(Node(listen="127.0.0.1:0", control=False, maxsize=2, peers=[keeper.status()["address"]]))
    assert node.wait_ready(60)
    key = next(f"key:{number}" for number in range(10) if f"key:{number}" not in {*node, *keeper})
    works, answer = threading.Event(), evicted_values.EvictedValues._read_wanted
    stack.callback(works.set)
    monkeypatch.setattr(evicted_values.EvictedValues, "_read_wanted", lambda *args: works.wait() and answer(*args))
    time.sleep(0.1)
    with pytest.raises(NoAnswer):
        FirstUse(node, 0).fetch(key, None, HASTY)
    works.set()
    assert FirstUse(node, 0).fetch(key, None, SESSION) == key.replace("key:", "value ")


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_a_user_without_dangerous_commands_outlives_a_failover_of_the_server_in_the_url(stack, fault):
    user = "--user", "shop", "on", ">sesame", "~*", "+@all", "-@dangerous"
    servers = stack.enter_context(redis_cluster("--cluster-node-timeout", "1500", *user, replicas=True))
    node = stack.enter_context(lone(servers[0], overflow=f"redis://shop:sesame@127.0.0.1:{servers[0].port}"))
    fill(node, 100)
    replicated(servers)
    assert all(server.client.dbsize() for server in servers)
    servers[0].kill() if fault == "killed" else stack.enter_context(frozen(servers[0].process))
    assert found(node, range(100)) == list(range(100))
    node.clear()
    fill(node, 60)
    assert found(node, range(60)) == list(range(60))
    eventually(lambda: not says(node, "fails") and sum(server.client.dbsize() for server in servers[1:4]) <= 60)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_a_dead_shard_leaves_the_others_in_use(stack, monkeypatch, fault):
    monkeypatch.setattr(evicted_values, "_WAITING_BYTES", 20_000)
    servers = stack.enter_context(redis_cluster("--cluster-require-full-coverage", "no"))
    node, before = stack.enter_context(lone(servers[0])), 60
    fill(node, before)
    reader, dead = FirstUse(node, 0), servers[1].client.keys()
    on_dead = [
        n for n in range(before - 2) if any(name.endswith(str(node.version(f"key:{n}")).encode()) for name in dead)
    ]
    servers[1].kill() if fault == "killed" else stack.enter_context(frozen(servers[1].process))
    with pytest.raises(NoAnswer):
        reader.fetch(f"key:{on_dead[0]}", None, HASTY)
    living = [number for number in range(before) if number not in on_dead]
    assert found(node, living) == living
    for first in range(100, 400, 100):  # more values for the dead shard than the queue has room for
        node.update(dict.fromkeys(range(first, first + 100), "x" * 100))
        eventually(lambda: not assembly_of(node).roles.overflow_store.waiting()[0])
    eventually(lambda: servers[0].client.dbsize() + servers[2].client.dbsize() > len(living) + 150)
    assert says(node, "fails")


@pytest.mark.slow
def test_records_are_found_and_removed_while_their_slot_moves(stack):
    servers = stack.enter_context(redis_cluster())
    node = stack.enter_context(lone(servers[0]))
    fill(node, 40)
    (source, source_id), (target, target_id) = [
        (server.client, server.client.execute_command("CLUSTER", "MYID")) for server in servers[:2]
    ]
    names = source.keys()
    for name in names:
        target.execute_command("CLUSTER", "SETSLOT", key_slot(name), "IMPORTING", source_id)
        source.execute_command("CLUSTER", "SETSLOT", key_slot(name), "MIGRATING", target_id)
        source.execute_command("MIGRATE", "127.0.0.1", servers[1].port, name, 0, 30_000)
    assert found(node, range(40)) == list(range(40))
    for name in names:
        for client in (target, source):
            client.execute_command("CLUSTER", "SETSLOT", key_slot(name), "NODE", target_id)
    assert found(node, range(40)) == list(range(40))
    node.clear()
    eventually(lambda: not any(server.client.dbsize() for server in servers))


@pytest.mark.slow
def test_a_user_who_may_not_ask_a_cluster_for_its_slots_is_told_at_the_start(stack):
    user = "--user", "shop", "on", ">sesame", "~crdtcache:*", "+@read", "+@write", "+@connection"
    servers = stack.enter_context(redis_cluster(*user))
    single = stack.enter_context(RedisServer(*user))
    refused, content = (
        stack.enter_context(lone(server, overflow=f"redis://shop:sesame@127.0.0.1:{server.port}"))
        for server in (servers[0], single)
    )
    eventually(lambda: says(refused, "allow it +cluster|slots"))
    for server in servers:
        server.client.execute_command("ACL", "SETUSER", "shop", "+cluster|slots")
    eventually(lambda: not says(refused, "fails"))
    for node in refused, content:
        fill(node, 100)
        assert found(node, range(100)) == list(range(100))


def test_sentinel_is_refused_with_its_name(stack, tmp_path):
    for scheme in ("sentinel", "redis+sentinel"):
        with pytest.raises(ConfigError, match="Sentinel"):
            Node(overflow=f"{scheme}://10.0.0.1:26379,10.0.0.2:26379/main")
    (tmp_path / "sentinel.conf").touch()
    server = RedisServer()
    server._command[1:] = [str(tmp_path / "sentinel.conf"), "--sentinel", *server._command[1:5]]
    node = stack.enter_context(lone(stack.enter_context(server)))
    eventually(lambda: says(node, "this is a Sentinel"))


@pytest.mark.parametrize("follows", [False, True])
@pytest.mark.parametrize("fault", ["frozen", "killed"])
def test_the_silent_store_of_a_peer_is_no_miss(stack, follows, fault):
    server = stack.enter_context(RedisServer())
    keeper = stack.enter_context(lone(server, listen="127.0.0.1:0"))
    fill(keeper)
    node = stack.enter_context(Node(listen="127.0.0.1:0", control=False, maxsize=2, peers=[keeper.status()["address"]]))
    assert node.wait_ready(60)
    reader = reader_of(node, stack, follows=follows)
    kept, lost = [f"key:{number}" for number in range(10) if f"key:{number}" not in {*node, *keeper}][:2]
    server.client.delete(record_of(server, keeper, lost))
    server.client.save()
    with ExitStack() as outage:
        if fault == "frozen":
            outage.enter_context(frozen(server.process))
        else:
            server.kill()
            outage.callback(server.start)
        assert reader.fetch(kept, "missed", PAGE) == "missed"
        began = time.monotonic()
        for key in (kept, lost):
            with pytest.raises(NoAnswer, match="silent"):
                reader.fetch(key, None, HASTY._replace(value_s=60))
        assert time.monotonic() - began < 30  # the timeout counts from the start of the peer's outage
    assert reader.fetch(kept, None, SESSION) == kept.replace("key:", "value ")
    assert reader.fetch(lost, "lost", SESSION) == "lost"


@pytest.mark.parametrize("follows", [False, True])
@pytest.mark.parametrize("fault", ["frozen", "killed"])
def test_no_add_replaces_a_value_with_tags_whose_store_is_silent(stack, monkeypatch, follows, fault):
    monkeypatch.setattr(TIMEOUTS, "evicted_value_s", 0.1)
    server = stack.enter_context(RedisServer())
    replica = stack.enter_context(lone(server, listen="127.0.0.1:0", maxsize=10))
    _, lost = [replica.set(key, "first", tags=["shop"]) for key in ("kept", "lost")]
    fill(replica, 30)
    node = reader_of(replica, stack, follows=follows).node()
    assert server.client.delete(*server.client.keys(f"*{lost}"))  # `record_of` would fetch the value
    server.client.save()
    with ExitStack() as outage:
        if fault == "frozen":
            outage.enter_context(frozen(server.process))
        else:
            server.kill()
            outage.callback(server.start)
        assert not node.add("kept", "second")
        assert not node.add("kept", "second", 60, confirm="region")
        assert not asyncio.run(node.aadd("kept", "second"))
        assert node.set("kept", "second", if_absent=True) is None
    assert node.fetch("kept", timeout=60) == "first"
    eventually(lambda: node.add("lost", "second"))
