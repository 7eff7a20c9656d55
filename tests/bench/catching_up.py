"""A production host that has missed writes, beside an empty one: `python -m tests.bench.catching_up`. Linux, as root.

Two hosts have the same rows. The second is stopped, or cut off in another region. The first then makes the missed
writes: half of them new rows, four tenths overwrites, and a tenth deletes. The second host returns, and is then
replaced by an empty one. A time ends when the host is ready and has the last write. That of a cut includes the wait for
the next dial. CPU is that of both replicas, and bytes are those of both directions.
"""

import argparse
import os
import random
import signal
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import count, islice
from multiprocessing import get_context
from pathlib import Path
from typing import Any, NamedTuple

import crdtcache
from crdtcache.config.security import new_secret
from crdtcache.tuning import Tuning
from tests.bench.processes import server_clock
from tests.bench.servers import redis_server
from tests.system.chaos.network import Network, enter, unavailable
from tests.system.followers.support import replicas_in

BATCH = 1_000
SAMPLE = 500
TIMEOUT_S = 600
cache: crdtcache.Node


class Cost(NamedTuple):
    seconds: float
    cpu_s: float
    megabytes: float

    def __str__(self) -> str:
        return f"{self.seconds:.1f} s, {self.cpu_s:.1f} s CPU, {self.megabytes:.1f} MB"


def connect(folder: str, url: str) -> None:
    global cache  # noqa: PLW0603 - each process has one
    tempfile.tempdir = os.environ["TMPDIR"] = folder
    cache = crdtcache.connect(url, ttl="1h")


def await_write(version: str | None) -> None:
    assert cache.wait_seen(version, TIMEOUT_S)
    assert cache.wait_ready(TIMEOUT_S)


def changes(rows: int, missed: int) -> Iterator[tuple[str, bool]]:
    """The key of each missed write, and whether it is a delete."""
    rng, new = random.Random(missed), count(rows)
    for number in range(missed):
        yield f"row:{next(new) if number % 2 else rng.randrange(rows)}", number % 10 == 0


def write(writes: list[tuple[str, bool]], size: int) -> str:
    """Returns the version of a write that follows them."""
    for start in range(0, len(writes), BATCH):
        batch = writes[start : start + BATCH]
        cache.set_many({key: os.urandom(size) for key, is_delete in batch if not is_delete})
        cache.delete_many([key for key, is_delete in batch if is_delete])
    version = str(cache.set("last", 1))
    assert cache.wait_seen(version, TIMEOUT_S)
    return version


def read(keys: list[str]) -> list[object]:
    return [cache.fetch(key) for key in keys]


def close() -> None:
    cache.close(1)


class Hosts:
    """The two hosts, each with one worker."""

    def __init__(self, stack: ExitStack, regions: dict[str, str]) -> None:
        self._stack = stack
        self._regions = regions
        self._root = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        self.network = stack.enter_context(Network(*regions))
        peers = ",".join(f"{address}:2738" for address in self.network.addresses.values())
        self._url = f"crdtcache://:{new_secret()}@{peers}/bench?preset=production&max_bytes=2GB"
        self._workers: dict[str, ProcessPoolExecutor] = {}
        stack.callback(self._kill_replicas)

    def call(self, site: str, function: Callable[..., Any], *arguments: object) -> Any:
        return self._workers[site].submit(function, *arguments).result()

    def boot(self, site: str) -> None:
        """Start a worker that has not connected yet."""
        worker = ProcessPoolExecutor(1, get_context("spawn"), enter, (self.network.namespaces[site],))
        self._workers[site] = self._stack.enter_context(worker)
        self.call(site, os.getpid)

    def connect(self, site: str, disk: str) -> None:
        (folder := self._root / site).mkdir(exist_ok=True)
        own = f"listen={self.network.addresses[site]}:2738&region={self._regions[site]}&path={folder}/{disk}"
        self.call(site, connect, str(folder), f"{self._url}&{own}&close_timeout=1s")

    def stop(self, site: str) -> None:
        self.call(site, close)
        self._workers.pop(site).shutdown()
        for pid in replicas_in(self._root / site):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)
        while replicas_in(self._root / site):
            time.sleep(0.05)

    @contextmanager
    def measured(self, costs: list[Cost]) -> Iterator[None]:
        before = self._counters()
        yield
        costs.append(Cost(*(now - then for now, then in zip(self._counters(), before, strict=True))))

    def _counters(self) -> Cost:
        now = time.monotonic()
        fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in replicas_in(self._root)]
        ticks = sum(int(each[11]) + int(each[12]) for each in fields)
        return Cost(now, ticks / os.sysconf("SC_CLK_TCK"), sum(map(self.network.sent, self._regions)) / 1e6)

    def _kill_replicas(self) -> None:
        for pid in replicas_in(self._root):
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def measure(absence: str, rows: int, missed: int, size: int) -> list[Cost]:
    """The cost of the return, and that of an empty host's join."""
    costs: list[Cost] = []
    writes = list(changes(rows, missed))
    sample = [key for key, _ in writes[:: len(writes) // SAMPLE | 1]]
    with ExitStack() as stack:
        hosts = Hosts(stack, {"a": "eu", "b": "us" if absence == "cut" else "eu"})
        for site in "ab":
            hosts.boot(site)
        with ThreadPoolExecutor() as threads:
            list(threads.map(hosts.connect, "ab", ["disk", "disk"]))
        hosts.call("a", await_write, None)
        hosts.call("b", await_write, hosts.call("a", write, [(f"row:{n}", False) for n in range(rows)], size))

        if absence == "cut":
            hosts.network.cut("b")
            time.sleep(Tuning().silent_ms / 1_000 + 1)
        else:
            hosts.stop("b")
            hosts.boot("b")
        last = hosts.call("a", write, writes, size)
        expected = hosts.call("a", read, sample)
        time.sleep(2)  # for the first host's save
        with hosts.measured(costs):
            hosts.network.heal("b") if absence == "cut" else hosts.connect("b", "disk")
            hosts.call("b", await_write, last)
        assert hosts.call("b", read, sample) == expected

        hosts.stop("b")
        hosts.boot("b")
        with hosts.measured(costs):
            hosts.connect("b", "empty")
            hosts.call("b", await_write, last)
        assert hosts.call("b", read, sample) == expected
    return costs


def cost_of_redis(rows: int, missed: int, size: int) -> Cost:
    """The full resynchronization of a replica with the same rows, without TLS or a disk. CPU includes the fork."""
    writes = iter([*((f"row:{number}", False) for number in range(rows)), *changes(rows, missed)])
    with redis_server() as primary, redis_server() as replica:
        while batch := list(islice(writes, BATCH)):
            pipeline = primary.pipeline(transaction=False)
            for key, is_delete in batch:
                pipeline.delete(key) if is_delete else pipeline.set(key, os.urandom(size), ex=3_600)
            pipeline.execute()

        def counters() -> Cost:
            children = sum(primary.info("cpu")[f"used_cpu_{kind}_children"] for kind in ("sys", "user"))
            cpu_s = server_clock(primary)() + server_clock(replica)() + children
            return Cost(time.monotonic(), cpu_s, replica.info("stats")["total_net_input_bytes"] / 1e6)

        before = counters()
        replica.replicaof("127.0.0.1", primary.get_connection_kwargs()["port"])
        while replica.info("replication")["master_link_status"] != "up":
            time.sleep(0.02)
        return Cost(*(now - then for now, then in zip(counters(), before, strict=True)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=200_000)
    parser.add_argument("--missed", type=int, nargs="+", default=[1_000, 50_000, 500_000])
    parser.add_argument("--size", type=int, default=100, help="the bytes of a value")
    parser.add_argument("--absence", choices=["restart", "cut"], nargs="+", default=["restart", "cut"])
    parser.add_argument("--redis", action="store_true", help="also measure a replica of Redis")
    options = parser.parse_args()
    if min(options.rows, options.size, *options.missed) < 1:
        parser.error("--rows, --missed and --size must be positive")
    if (reason := unavailable()) is not None:
        parser.error(reason)
    for missed in options.missed:
        for absence in options.absence:
            back, empty = measure(absence, options.rows, missed, options.size)
            ratio = back.seconds / empty.seconds
            print(f"{missed:,} missed, {absence}: {back} | empty host: {empty} | ratio {ratio:.2f}", flush=True)
        if options.redis:
            print(f"{missed:,} missed, Redis: {cost_of_redis(options.rows, missed, options.size)}", flush=True)


if __name__ == "__main__":
    main()
