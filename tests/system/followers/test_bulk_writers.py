"""Bulk writers at each entry point, while their replica stands still. They wait or are refused, and lose nothing."""

from __future__ import annotations

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from crdtcache import NoAnswer
from crdtcache.followers.protocol import near_cache
from crdtcache.timeouts import TIMEOUTS
from tests.system.followers.support import Worker, following
from tests.system.server.support import Peer, port_of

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
        replica.process.send_signal(signal.SIGCONT)
        assert node.wait_replicated(timeout=30)
        assert replica("sorted(cache)") == sorted(accepted)
        assert len(accepted) > 250
