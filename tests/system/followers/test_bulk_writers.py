"""Bulk writers at each entry point, while their replica is silent or slow. No accepted write is lost."""

import asyncio
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress

import pytest

from crdtcache import NoAnswer, Node
from crdtcache.cache.state import write_window
from crdtcache.followers.protocol import near_cache
from crdtcache.timeouts import TIMEOUTS
from tests.system.followers.support import Worker, distant, following
from tests.system.server.support import Peer, port_of
from tests.system.server.test_web_port import Client

ANY = "127.0.0.1:0"
QUEUE_BYTES = 200_000
KEYS = [f"row:{number}" for number in range(1_000)]  # more than twice what the queue holds


@pytest.fixture
def replica(host, monkeypatch):
    monkeypatch.setattr(near_cache, "_NEAR_BYTES", QUEUE_BYTES)
    with Worker(host, one_copy_per_host=False) as worker:
        yield worker


def test_a_pipeline_waits_and_other_redis_clients_go_on(replica):
    with (
        following(replica.address, resp="127.0.0.1:0", max_bytes=QUEUE_BYTES) as node,
        Peer(port_of(node)) as job,
        Peer(port_of(node)) as other,
        ThreadPoolExecutor(1) as pool,
    ):
        replica.freeze()
        replies = pool.submit(job.ask_all, [[b"SET", key.encode(), b"1"] for key in KEYS])
        assert not wait([replies], 0.3).done
        assert other.ask("PING") == b"PONG"
        replica.process.send_signal(signal.SIGCONT)
        assert replies.result() == [b"OK"] * len(KEYS)
        assert node.wait_replicated(timeout=30)
        assert replica("len(cache)") == len(KEYS)


@pytest.fixture
def beside_replica(replica, monkeypatch):
    """A second replica with both ports, whose window has room for 16 writes."""
    monkeypatch.setattr(write_window, "_STEP", write_window.WRITE_COST)
    with Node([replica.address], listen=ANY, resp=ANY, http=ANY, control=False) as node:
        assert node.wait_ready(20)
        yield node


def test_web_clients_that_write_wait_for_the_region_and_readers_go_on(replica, beside_replica):
    ask = Client(beside_replica.status()["http"])
    with ThreadPoolExecutor(1) as pool:
        replica.freeze()
        statuses = pool.submit(lambda: {ask(f"/keys/{key}", "PUT", "new").status for key in KEYS[:30]})
        assert not wait([statuses], 0.5).done
        assert ask("/keys/absent").status == 404
        replica.process.send_signal(signal.SIGCONT)
        assert statuses.result() == {201}
    assert beside_replica.wait_replicated(timeout=30)
    assert replica("len(cache)") == 30


def test_a_flush_of_one_database_waits_for_the_region(replica, beside_replica):
    beside_replica.set_many(dict.fromkeys(KEYS[:300], "old"))
    with Peer(port_of(beside_replica)) as job, Peer(port_of(beside_replica)) as other, ThreadPoolExecutor(1) as pool:
        other.ask("SELECT", 1)
        other.ask("SET", "kept", 1)  # so FLUSHDB must delete key by key
        replica.freeze()
        reply = pool.submit(job.ask, "FLUSHDB")
        assert not wait([reply], 0.3).done
        assert other.ask("GET", "kept") == b"1"
        replica.process.send_signal(signal.SIGCONT)
        assert reply.result() == b"OK"
    assert beside_replica.wait_replicated(timeout=30)
    assert replica("len(cache)") == 1


def test_djangos_aset_many_waits_beside_its_loop(replica):
    pytest.importorskip("django")
    from crdtcache.contrib.django import CrdtCache

    async def store() -> list[str]:
        job = asyncio.create_task(backend.aset_many(dict.fromkeys(KEYS, "price")))
        await asyncio.sleep(0.3)
        assert not job.done()
        replica.process.send_signal(signal.SIGCONT)
        return await job

    options = {"follow": True, "max_bytes": QUEUE_BYTES}
    backend = CrdtCache(f"crdtcache://{replica.address}", {"OPTIONS": options})
    with backend.node as node:
        assert backend.get("row:0") is None
        replica.freeze()
        assert asyncio.run(store()) == []
        assert node.wait_replicated(timeout=30)
        assert replica("len(cache)") == len(KEYS)


def test_a_full_queue_refuses_further_writes_and_keeps_the_earlier_ones(replica, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "full_queue_s", 0)
    accepted = []

    def store() -> None:
        for key in KEYS:
            node.set(key, "new")
            accepted.append(key)

    replica("bool(cache.set('session', 'ada'))")
    with following(replica.address, resp="127.0.0.1:0", max_bytes=QUEUE_BYTES) as node, Peer(port_of(node)) as client:
        replica.freeze()
        with pytest.raises(NoAnswer, match="queue of writes is full"):
            store()
        assert "LOADING" in str(client.ask("SET", "other", 1))
        node.delete("session")
        double = node.cached(key="double:{number}", tags=["sums"])(lambda number: 2 * number)
        assert [*map(double, range(300))] == [*range(0, 600, 2)]
        replica.process.send_signal(signal.SIGCONT)
        assert node.wait_replicated(timeout=30)
        assert replica("sorted(cache)") == sorted(accepted)
        assert len(accepted) > 250


@pytest.mark.parametrize("how", ["writes", "refresh", "put"])
def test_each_save_of_a_function_is_refused_or_ends_the_old_value(replica, monkeypatch, how):
    monkeypatch.setattr(TIMEOUTS, "full_queue_s", 0)
    accepted = []
    replica("bool(cache.set_many({f'row:{number}': 'old' for number in range(1_000)}))")
    with following(replica.address, max_bytes=QUEUE_BYTES) as node:
        row = node.cached(key="row:{number}")(lambda number: "new")
        saves = {
            "writes": node.writes(key="row:{number}")(lambda number: "new"),
            "refresh": row.refresh,
            "put": lambda number: row.put("new", number),
        }
        replica.freeze()
        for number, key in enumerate(KEYS):
            with suppress(NoAnswer):
                saves[how](number)
                accepted.append(key)
        replica.process.send_signal(signal.SIGCONT)
        assert node.wait_replicated(timeout=30)
        assert replica(f"[key for key in {accepted} if cache.get(key) == 'old']") == []
        assert 100 < len(accepted) < len(KEYS)


def test_no_redis_command_pushes_a_write_out_of_a_full_queue(replica, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "full_queue_s", 0)
    with following(replica.address, resp="127.0.0.1:0", max_bytes=QUEUE_BYTES) as node, Peer(port_of(node)) as client:
        replica.freeze()
        with pytest.raises(NoAnswer):
            node.set_many(dict.fromkeys(KEYS, "new"))
        assert "LOADING" in str(client.ask("EXPIRE", "row:250", 100))
        client.ask("SELECT", 1)
        replies = client.ask_all([[b"FLUSHDB"]] * 200)
        assert "LOADING" in str(replies[-1])
        replica.process.send_signal(signal.SIGCONT)
        assert node.wait_replicated(timeout=30)
        assert replica("cache.get('row:0')") == "new"


def test_the_exit_of_a_job_waits_for_a_slow_link(replica, host):
    job = """if True:
        import os, sys, crdtcache
        cache = crdtcache.Node([sys.argv[1]], follow=True, close_timeout=0.05).start()
        assert cache.wait_ready(20)
        cache.set_many({number: os.urandom(100) for number in range(3_000)})
    """
    with distant(replica.address, 0, bits_per_second=2e6) as address:
        command = [sys.executable, "-c", job, address]
        ended = subprocess.run(command, env={"TMPDIR": str(host)}, capture_output=True, check=True, timeout=60)
        assert replica("len(cache)") == 3_000
    assert b"unsent" not in ended.stderr
