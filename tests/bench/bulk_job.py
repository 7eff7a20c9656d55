"""An import job beside log-ins, on production hosts of one region: `python -m tests.bench.bulk_job`. Linux only.

The rate counts until the job has exited. Right afterwards, the last host is asked for a sample of the values.
"""

import argparse
import asyncio
import os
import resource
import signal
import statistics
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from multiprocessing import get_context
from pathlib import Path

import crdtcache
from crdtcache.config.security import new_secret
from crdtcache.contrib.sessions import Sessions
from tests.bench.servers import redis_server
from tests.ports import free_port
from tests.system.followers.support import eventually, replicas_in

BATCH = 1_000
SAMPLE = 500
cache: crdtcache.Node


def join(folder: str, url: str) -> None:
    global cache  # noqa: PLW0603 - each process has one
    tempfile.tempdir = os.environ["TMPDIR"] = folder
    cache = crdtcache.connect(url, ttl="1h")
    assert cache.wait_ready(60)


def set_each(rows: dict[str, bytes]) -> None:
    for key, value in rows.items():
        cache.set(key, value)


async def await_each(rows: dict[str, bytes]) -> None:
    for key, value in rows.items():
        await cache.aset(key, value)


CALLS = {
    "set_many": lambda rows: cache.set_many(rows),  # noqa: PLW0108 - there is no cache yet
    "set": set_each,
    "aset": lambda rows: asyncio.run(await_each(rows)),
}


def store(call: str, numbers: range, size: int) -> tuple[float, int]:
    """The longest time of a batch in seconds, and the peak memory in MB."""
    longest_s = 0.0
    for start in range(0, len(numbers), BATCH):
        began = time.monotonic()
        CALLS[call]({f"row:{number}": os.urandom(size) for number in numbers[start : start + BATCH]})
        longest_s = max(longest_s, time.monotonic() - began)
    return longest_s, resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1_000


def on_sessions(method: str, argument: object) -> object:
    return getattr(Sessions(cache), method)(argument)


def count_missing(values: int) -> int:
    return sum(cache.fetch(f"row:{number}") is None for number in range(values - 1, 0, -(values // SAMPLE | 1)))


def visit(here: ProcessPoolExecutor, there: ProcessPoolExecutor) -> tuple[float, int]:
    """Log in and out `here`. Returns the ms of the log-in, and the number of wrong answers `there`."""
    began = time.monotonic()
    token = here.submit(on_sessions, "log_in", 7).result()
    took_ms = 1_000 * (time.monotonic() - began)
    is_unknown = there.submit(on_sessions, "get", token).result() is None
    here.submit(on_sessions, "log_out", token).result()
    is_alive = there.submit(on_sessions, "get", token).result() is not None
    return took_ms, is_unknown + is_alive


def measure(options: argparse.Namespace, stack: ExitStack) -> None:
    addresses = [f"127.0.0.1:{free_port()}" for _ in range(options.hosts)]
    folders = [stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)) for _ in addresses]
    cluster = f"crdtcache://:{new_secret()}@{','.join(addresses)}/bench?preset=production"

    def process_on(host: int) -> ProcessPoolExecutor:
        url = f"{cluster}&listen={addresses[host]}&path={folders[host]}/cache&close_timeout=1s"
        return stack.enter_context(ProcessPoolExecutor(1, get_context("spawn"), join, (folders[host], url)))

    workers = [*map(process_on, range(options.hosts))]
    jobs = [*map(process_on, range(options.jobs))]
    pids = [started.result() for started in [each.submit(os.getpid) for each in workers + jobs]]
    began = time.monotonic()
    parts = [range(first, options.values, options.jobs) for first in range(options.jobs)]
    runs = [job.submit(store, options.call, part, options.size) for job, part in zip(jobs, parts, strict=True)]
    if options.freeze:
        time.sleep(1)
        for pid in (pids[1], *replicas_in(Path(folders[1]))):
            os.kill(pid, signal.SIGSTOP)
            stack.callback(os.kill, pid, signal.SIGKILL)
    visits = []
    while not (visits and all(run.done() for run in runs)):
        visits.append(visit(workers[0], workers[-1]))
        time.sleep(0.05)
    for job in jobs:
        job.shutdown()
    rate = options.values / (time.monotonic() - began)
    log_ins_ms, wrong = zip(*visits, strict=True)
    longest_s, megabytes = max(run.result() for run in runs)
    print(f"{rate:.0f} values a second; the longest batch took {longest_s:.2f} s, and the job {megabytes} MB")
    print(f"log-in: {statistics.median(log_ins_ms):.0f} ms at the median, {max(log_ins_ms):.0f} ms at worst")
    print(f"wrong answers about sessions: {sum(wrong)} of {2 * len(visits)}")
    print(f"missing values in the sample: {workers[-1].submit(count_missing, options.values).result()}", flush=True)


def rate_of_redis(values: int, size: int) -> float:
    """The same job by pipelines, on a Redis with one replica, and without TLS or a disk."""
    with redis_server() as primary:
        port = primary.get_connection_kwargs()["port"]
        with redis_server("--replicaof", "127.0.0.1", str(port)):
            primary.set("linked", 1)
            eventually(lambda: primary.wait(1, 100))
            began = time.monotonic()
            for start in range(0, values, BATCH):
                pipeline = primary.pipeline(transaction=False)
                for number in range(start, min(values, start + BATCH)):
                    pipeline.set(f"row:{number}", os.urandom(size), ex=3_600)
                pipeline.execute()
            primary.wait(1, 0)
            return values / (time.monotonic() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--values", type=int, default=450_000)
    parser.add_argument("--size", type=int, default=100, help="the bytes of a value")
    parser.add_argument("--hosts", type=int, default=2)
    parser.add_argument("--jobs", type=int, default=1, help="each runs on a host of its own")
    parser.add_argument("--call", choices=CALLS, default="set_many")
    parser.add_argument("--freeze", action="store_true", help="the second of three hosts falls silent")
    parser.add_argument("--redis", action="store_true", help="also measure Redis with a replica")
    options = parser.parse_args()
    if options.jobs > options.hosts or (options.freeze and (options.hosts < 3 or options.jobs > 1)):
        parser.error("each job needs a host, and --freeze needs three hosts and one job")
    if options.redis:
        print(f"Redis: {rate_of_redis(options.values, options.size):.0f} values a second")
    with ExitStack() as stack:
        measure(options, stack)


if __name__ == "__main__":
    main()
