"""Searches shared memory for stale values and false absences: `python -m tests.system.followers.stress --seconds 120`.

Two hosts with two workers each load, invalidate, clear and let expire some rows, and write new keys. In each round one
replica is killed. A file that all workers map is their database, and says which changes were confirmed.
"""

import argparse
import mmap
import os
import random
import signal
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from crdtcache import Node
from tests.ports import free_port
from tests.system.followers.support import Worker, eventually, replicas_in

FAULTS = ("stale values", "false absences")
_WORKERS = 4
_ROWS = 1_000
_HOT_ROWS = 8
_STEPS = 150  # of each worker between two disturbances
_SETTLED_S = 1.1  # after a clear, shared memory shows no absences for a second


class Client:
    """The work of one process. It alone changes the rows whose number leaves the remainder `me`."""

    def __init__(self, node: Node, me: int, path: str) -> None:
        with Path(path).open("r+b") as file:
            words = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self.database = words[:_ROWS]
        self.confirmed = words[_ROWS : 2 * _ROWS]  # the least version of each row that any worker may see
        self.newest_keys = words[2 * _ROWS : -1]  # each worker's last confirmed key, which is the time of its write
        self.cleared = words[-1:]  # the time up to which a clear may have removed such keys
        self.node = node
        self.me = me
        self.phase = ""
        self.seen: Counter[str] = Counter()
        self.row = node.cached(key="row:{number}", ttl=lambda _: random.choice([0.03, 0.3, 60]))(self._load)

    def _load(self, number: int) -> int:
        version = self.database[number]
        time.sleep(random.choice([0, 0, 0, 0.001, 0.03]))
        return version

    def run(self, clears: str, killed_host: int | None) -> Counter[str]:
        self.phase = f"clear of {clears}" if clears else f"kill on host {killed_host}"
        for step in range(_STEPS):
            number = random.randrange(random.choice([_HOT_ROWS, _ROWS]))
            self._read_row(number)
            self._read_newest_key()
            if clears and self.me == 0 and step == _STEPS // 2:
                self._change(0, clears)
            elif number % _WORKERS == self.me:
                self._change(number)
        return self.seen

    def _read_row(self, number: int) -> None:
        is_own = number % _WORKERS == self.me
        least = (self.database if is_own else self.confirmed)[number]
        self.seen["misses without a question"] += self._is_absent(f"row:{number}")
        version = self.row(number)
        if version < least:
            whose = "own" if is_own else "foreign"
            self._note("stale values", f"version {version} of the {whose} row {number}, after {least}")
        self.seen["reads"] += 1

    def _read_newest_key(self) -> None:
        written_ns = random.choice(self.newest_keys)
        is_absent = self._is_absent(f"new:{written_ns}")
        if written_ns <= self.cleared[0]:
            return
        if is_absent:
            self._note("false absences", f"no key new:{written_ns}")
        else:
            self.seen["confirmed keys found"] += 1

    def _note(self, fault: str, what: str) -> None:
        self.seen[fault] += 1
        self.seen[f"{self.phase}: worker {self.me} of host {self.me % 2} saw {what}"] += 1

    def _is_absent(self, key: str) -> bool:
        """Whether the worker would take a miss for final, as it does before it treats a user as logged out."""
        return self.node._assembly.waiting.lookups.is_missing(key, strict=True)

    def _change(self, number: int, clears: str = "") -> None:
        self.database[number] += 1
        if clears == "all":
            self.cleared[0] = 1 << 62
            self.node.clear()
            self.cleared[0] = time.time_ns() + 10_000_000
        elif clears:
            self.node.namespace(clears).clear()
        else:
            self.row.invalidate(number)
        self._read_row(number)
        written_ns = time.time_ns()
        upstream = self.node._assembly.roles.connection.channel
        write = random.choice([self.node.set, self.node.incr])
        write(f"new:{written_ns}", 1)
        if self.node.wait_replicated(to="region", timeout=60):
            self.confirmed[number] = self.database[number]
            may_be_lost = write == self.node.incr and upstream is not self.node._assembly.roles.connection.channel
            if not may_be_lost:  # an increment is not sent again to the next replica
                self.newest_keys[self.me] = written_ns


def _start(stack: ExitStack, folder: Path) -> list[Worker]:
    words = folder / "words"
    words.write_bytes(bytes(8 * (2 * _ROWS + _WORKERS + 1)))
    peers = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    workers = []
    for me in range(_WORKERS):
        host = folder / str(me % 2)
        host.mkdir(exist_ok=True)
        worker = Worker(host, *peers, listen=peers[me % 2], one_copy_per_host="process", join_timeout="1d")
        workers.append(stack.enter_context(worker))
    for me, worker in enumerate(workers):
        program = f"from tests.system.followers.stress import Client; client = Client(cache, {me}, {str(words)!r})"
        assert worker(f"exec({program!r}, globals()) or cache.wait_ready(120)") is True
    return workers


def _kill_replicas(folder: Path) -> None:
    for pid in replicas_in(folder):
        os.kill(pid, signal.SIGKILL)


def stress(seconds: float) -> Counter[str]:
    """Run rounds for so long, and one at least. Returns what the workers have seen."""
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(_WORKERS))
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        stack.callback(_kill_replicas, folder)
        workers = _start(stack, folder)

        def run(clears: str = "", *, killed_host: int | None = None) -> Counter[str]:
            runs = [pool.submit(worker, f"client.run({clears!r}, {killed_host})") for worker in workers]
            if killed_host is not None:
                time.sleep(random.uniform(0, 0.2))
                _kill_replicas(folder / str(killed_host))
            results = [each.result() for each in runs]
            assert not any("raised" in each for each in results), results
            return sum(map(Counter, results), Counter())

        end_s = time.monotonic() + seconds
        while True:
            run("row")
            time.sleep(_SETTLED_S)
            run(killed_host=random.randrange(2))
            eventually(lambda: all(worker("cache.wait_ready(60)") for worker in workers))
            seen = run("all")
            if time.monotonic() >= end_s:
                return seen
            time.sleep(_SETTLED_S)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=120, help="default: %(default)s")
    counts = stress(parser.parse_args().seconds)
    print(*(f"{counts[name]:9,} {name}" for name in dict.fromkeys([*counts, *FAULTS])), sep="\n")
    raise SystemExit(any(counts[name] for name in FAULTS))
