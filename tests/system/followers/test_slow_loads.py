"""Sixteen callers of a slow function, in four workers of two new hosts that have a replica process each."""

import sys
import time
from contextlib import ExitStack

import pytest

from tests.ports import free_port
from tests.system.followers.support import Worker, eventually

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the tests find replicas in /proc"), pytest.mark.slow]

SERVICE = """
import threading
from concurrent.futures import ThreadPoolExecutor
from crdtcache.loading.misses.producer import Producer

Producer.near_s = 5  # on a busy machine, an ack may take longer than a caller usually waits for it
runs, calls, done, pool = [], [], threading.Event(), ThreadPoolExecutor(4)

@cache.cached(ttl="1h", key="forecast")
def forecast():
    runs.append(time.time())
    done.wait(120)
    return os.getpid()
"""


def test_one_run_serves_all_and_one_caller_takes_over_after_a_kill(host):
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    with ExitStack() as stack:
        workers = []
        for name, address in zip("ab", addresses, strict=True):
            (host / name).mkdir()
            settings = {"listen": address, "one_copy_per_host": "process", "path": str(host / name / "data")}
            workers += [stack.enter_context(Worker(host / name, *addresses, **settings)) for _ in range(2)]
        for worker in workers:
            assert worker("cache.wait_ready(60)") is True
            assert worker(f"exec({SERVICE!r})") is None
        workers[0]("cache.set('linked', True)")
        eventually(lambda: workers[-1]("cache.get('linked')"))

        def running():
            return [worker for worker in workers for _ in worker("runs")]

        for worker in workers:
            worker("calls.extend(pool.submit(forecast) for _ in range(4))")
        eventually(running)
        time.sleep(12)  # longer than the lease of an announcement
        (first,) = running()

        workers.remove(first)
        first.process.kill()
        (second,) = eventually(running)
        second("done.set()")
        answers = [answer for worker in workers for answer in worker("[call.result(60) for call in calls]")]
        assert (answers, running()) == ([second.process.pid] * 12, [second])
