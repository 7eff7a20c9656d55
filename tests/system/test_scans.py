"""In a process that has just started, a clear ends all results of the cluster, and a scan covers all keys or raises."""

import asyncio

import pytest
import trio

from crdtcache import MISSING, NoAnswer, Node, StateError
from crdtcache.node import assembly_of
from crdtcache.timeouts import TIMEOUTS
from tests.waiting import eventually


def prices(node):
    return node.cached(ttl="1h", key="price:{shop}:{item}")(lambda shop, item=0: item)


def served(node, count):
    price = prices(node)
    return [item for item in range(count) if price.peek("eu", item) is not MISSING]


def warm(node, count):
    price = prices(node)
    for item in range(count):
        price("eu", item)


@pytest.fixture
def service():
    with Node(listen="127.0.0.1:0") as node:
        warm(node, 2_000)
        assert len(served(node, 2_000)) == 2_000
        yield node


def clear(job):
    prices(job.start()).cache_clear()


async def clear_in_loop(job):
    async with job:
        prices(job).cache_clear()


async def invalidate_in_loop(job):
    @job.invalidates(prices(job))
    async def change(shop):
        pass

    async with job:
        await change("eu")


JOBS = {
    "cache_clear": clear,
    "asyncio": lambda job: asyncio.run(clear_in_loop(job)),
    "invalidates in asyncio": lambda job: asyncio.run(invalidate_in_loop(job)),
    "invalidates in trio": lambda job: trio.run(invalidate_in_loop, job),
}


@pytest.mark.parametrize("follow", [False, True])
@pytest.mark.parametrize("run", JOBS.values(), ids=JOBS)
def test_a_job_ends_every_result(service, run, follow):
    job = Node([service.status()["address"]], listen=None, follow=follow)
    try:
        run(job)
    finally:
        job.close()
    eventually(lambda: not served(service, 2_000))


def test_a_job_ends_the_results_on_its_disk(tmp_path):
    with Node(listen=None, path=tmp_path) as former:
        warm(former, 5_000)
        assert served(former, 1)
    with Node(listen=None, path=tmp_path) as job:
        prices(job).cache_clear()
        assert job.wait_ready(60)
        assert not served(job, 5_000)


def delete_by_scan(job):
    """What Django's `delete_pattern` does."""
    parts = assembly_of(job)
    parts.scans.run(lambda: job.delete_many(parts.reader.known_keys("price:")))


def test_a_scan_that_would_block_its_own_network_raises_at_once():
    async def scan_in_loop(job):
        async with job:
            delete_by_scan(job)

    with pytest.raises(NoAnswer, match="only the keys"):
        trio.run(scan_in_loop, Node(list, listen=None, close_timeout=0.01, insecure=True))


@pytest.fixture
def short_timeouts(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "scan_join_s", 0.1)
    monkeypatch.setattr(TIMEOUTS, "scan_outage_s", 0.1)


@pytest.mark.usefixtures("short_timeouts")
@pytest.mark.parametrize("follow", [False, True])
def test_without_a_member_a_scan_ends_what_it_knows_and_raises(follow):
    with Node(list, listen=None, follow=follow, close_timeout=0.01, insecure=True) as job:
        job["price:eu:1"] = 1
        with pytest.raises(NoAnswer, match="only the keys"):
            delete_by_scan(job)
        assert "price:eu:1" not in job


@pytest.mark.parametrize("follow", [False, True])
def test_a_refused_node_does_not_wait_for_keys(service, follow, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "scan_join_s", 3_600)
    monkeypatch.setattr(TIMEOUTS, "scan_outage_s", 3_600)
    job = Node([service.status()["address"]], listen=None, follow=follow, cluster="another")
    with job, pytest.raises((NoAnswer, StateError), match="refused"):
        delete_by_scan(job)
