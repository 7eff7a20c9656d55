"""Cache clients of others, unchanged, at two connected nodes, in database 0 and in database 1.

The Python packages are the extra `redis-clients`. Those from npm are installed into a temporary folder, in the
versions of `npm/package-lock.json`.
"""

import asyncio
import importlib
import json
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from crdtcache.testing import LocalCluster
from tests.extras import missing
from tests.system.server.support import port_of
from tests.waiting import eventually

pytestmark = [
    pytest.mark.slow,
    pytest.mark.xdist_group("redis-clients"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::ResourceWarning"),  # of those packages
]
# Forty calls in turn at both nodes, with a limit of 20. The nodes converge after each: a call that overtakes the
# replication of the one before it may pass above the limit.
PASSED = [True] * 20 + [False] * 20
TIMEOUT_S = 60


def package(name):
    try:
        return importlib.import_module(name)
    except ImportError:
        missing(f"needs {name}: pip install -e '.[redis-clients]'")


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2, resp="127.0.0.1:0?confirm=region") as nodes:
        for node in nodes:
            with redis.Redis("127.0.0.1", port_of(node)) as client:
                eventually(lambda client=client: not client.info()["loading"])
        yield nodes


@pytest.fixture(params=[0, 1], ids="db{}".format)
def database(request, cluster):
    """The number of the database. Afterwards, the other one must be as it was."""
    cluster[0].clear()
    assert cluster.converged(TIMEOUT_S)
    with redis.Redis("127.0.0.1", port_of(cluster[0]), db=1 - request.param) as other:
        other.set("bystander", 1)
        yield request.param
        assert other.keys() == [b"bystander"]


@pytest.fixture
def urls(cluster, database):
    return [f"redis://127.0.0.1:{port_of(node)}/{database}" for node in cluster]


def test_the_lock_of_redis_py(urls):
    with redis.from_url(urls[0]) as one, redis.from_url(urls[1]) as two:
        mine, theirs = one.lock("job", timeout=60), two.lock("job", timeout=60, sleep=0.01)
        assert mine.acquire(blocking=False)
        assert not theirs.acquire(blocking=False)
        assert mine.extend(60)
        assert one.ttl("job") > 100
        assert mine.reacquire()
        mine.release()
        assert theirs.acquire(blocking_timeout=TIMEOUT_S)
        assert (mine.locked(), mine.owned(), theirs.owned()) == (True, False, True)
        theirs.release()


def test_limits_with_fixed_windows(cluster, urls):
    limits = package("limits")
    limiters = [limits.strategies.FixedWindowRateLimiter(limits.storage.storage_from_string(url)) for url in urls]
    limit = limits.parse("20/hour")
    passed = []
    for turn in range(40):
        passed.append(limiters[turn % 2].hit(limit, "ada"))
        assert cluster.converged(TIMEOUT_S)
    assert passed == PASSED
    assert limiters[0].get_window_stats(limit, "ada").remaining == 0
    limiters[0].storage.reset()
    assert limiters[0].hit(limit, "ada")


def test_the_rate_limit_of_cashews(cluster, urls):
    cashews = package("cashews")

    async def passes():
        return True

    async def use():
        caches, passed = [cashews.Cache() for _ in urls], []
        for cache, url in zip(caches, urls, strict=True):
            cache.setup(url, suppress=False)
        calls = [cache.rate_limit(limit=20, period="1h", key="calls", action=lambda: False)(passes) for cache in caches]
        for turn in range(40):
            passed.append(await calls[turn % 2]())
            assert await cluster.aconverged(TIMEOUT_S)
        for cache in caches:
            await cache.close()
        return passed

    assert asyncio.run(use()) == PASSED


def test_cached_stampede_of_aiocache(cluster, database):
    aiocache, runs = package("aiocache"), []

    async def load():
        runs.append(1)
        await asyncio.sleep(0.3)  # a load that takes a while
        return "loaded"

    async def use():
        place = {"cache": aiocache.Cache.REDIS, "endpoint": "127.0.0.1", "db": database}
        calls = [aiocache.cached_stampede(lease=60, key="k", port=port_of(node), **place)(load) for node in cluster]
        first = asyncio.ensure_future(calls[0]())
        while not runs and not first.done():  # noqa: ASYNC110 - aiocache's losers wait only once the winner has its reply
            await asyncio.sleep(0.01)
        results = await asyncio.gather(first, *[calls[0]() for _ in range(4)])
        assert await cluster.aconverged(TIMEOUT_S)
        results.append(await calls[1]())
        keys = await calls[1].cache.raw("keys")
        for call in calls:
            await call.cache.close()
        return results, keys

    assert (*asyncio.run(use()), len(runs)) == (["loaded"] * 6, ["k"], 1)  # and the script has released the lock


def test_the_distributed_lock_of_dogpile(cluster, urls):
    dogpile, runs, together = package("dogpile.cache"), [], threading.Barrier(2)

    def create():
        runs.append(1)
        return "created"

    def use(url):
        arguments = {"url": url, "distributed_lock": True, "thread_local_lock": False, "lock_sleep": 0.01}
        region = dogpile.make_region().configure("dogpile.cache.redis", arguments={**arguments, "lock_timeout": 60})
        together.wait()
        return region.get_or_create("k", create)

    with ThreadPoolExecutor(2) as pool:
        assert (list(pool.map(use, urls)), len(runs)) == (["created"] * 2, 1)
    assert cluster.converged(TIMEOUT_S)
    with redis.from_url(urls[0]) as client:
        assert client.keys() == [b"k"]


def test_clear_of_fastapi_cache2(cluster, urls):
    backends = package("fastapi_cache.backends.redis")

    async def use():
        async with redis.asyncio.from_url(urls[0]) as one, redis.asyncio.from_url(urls[1]) as two:
            await one.mset({"users:1": 1, **{f"pages:{number}": 1 for number in range(100)}})
            assert await cluster.aconverged(TIMEOUT_S)
            await backends.RedisBackend(two).clear(namespace="pages")
            assert await cluster.aconverged(TIMEOUT_S)
            return await one.keys()

    assert asyncio.run(use()) == [b"users:1"]


@pytest.fixture(scope="module")
def npm_folder(tmp_path_factory):
    if not (shutil.which("node") and (npm := shutil.which("npm"))):
        pytest.skip("node and npm are not installed")
    folder = shutil.copytree(Path(__file__).with_name("npm"), tmp_path_factory.mktemp("clients") / "npm")
    options = ["--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline"]
    done = subprocess.run([npm, "ci", *options], cwd=folder, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    return folder


@pytest.mark.long
def test_packages_from_npm(npm_folder, cluster, urls):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["node", "clients.mjs", *urls], cwd=npm_folder, **pipes) as script:
        try:
            while (line := script.stdout.readline()) == "converge\n":
                assert cluster.converged(TIMEOUT_S)
                print(file=script.stdin, flush=True)
            assert script.wait(TIMEOUT_S) == 0
        finally:
            script.kill()
    assert json.loads(line) == {
        "rate-limit-redis": PASSED,
        "rate-limiter-flexible": PASSED,
        "connect-redis": ["Ada", "none"],
        "keyv": [7, None],
    }
