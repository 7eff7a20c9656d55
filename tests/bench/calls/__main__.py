"""The cost of each call, beside a local Redis: `python -m tests.bench.calls [PATTERN] [--follow]`.

The caller is a worker of one of two production hosts, and makes the calls of a row in a loop. The CPU is that of all
processes, less what they take while idle. It includes the work that a call leaves for later, such as a save.
The time is the median in the caller. A call that "waits" returns when both hosts have its change.
"""

import argparse
import multiprocessing
import os
import re
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from tests.bench.calls import worker
from tests.bench.calls.interfaces import Side
from tests.bench.calls.table import INTERFACES
from tests.bench.processes import TIMEOUT_S
from tests.bench.production_workers import start_workers
from tests.bench.servers import redis_server
from tests.bench.service.deployment import cpu_s_of
from tests.ports import free_port
from tests.system.followers.support import replicas_in

_SAVED_AFTER_S = 0.6  # by then, the disks have a change
_IDLE_S = 3


class Contender(NamedTuple):
    """A side with the worker that makes its calls, and all its processes."""

    side: Side
    caller: ProcessPoolExecutor
    pids: list[int]

    def do(self, step, interface: str, name: str):
        return self.caller.submit(step, interface, name, self.side).result(TIMEOUT_S)


def _ours(stack: ExitStack, *, follows: bool) -> Contender:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    resp, http = (f"127.0.0.1:{free_port()}" for _ in range(2))
    workers = start_workers(stack, folder, 2, int(follows), CRDTCACHE_RESP=resp, CRDTCACHE_HTTP=http)
    pids = [*(each.submit(os.getpid).result() for each in workers), *replicas_in(folder)]
    return Contender(Side(is_ours=True, url=f"redis://{resp}", http=http), workers[-1 if follows else 0], pids)


def _redis(stack: ExitStack) -> Contender:
    server = stack.enter_context(redis_server("--bind", "127.0.0.1")).info("server")
    caller = stack.enter_context(ProcessPoolExecutor(1, multiprocessing.get_context("spawn")))
    side = Side(is_ours=False, url=f"redis://127.0.0.1:{server['tcp_port']}")
    return Contender(side, caller, [caller.submit(os.getpid).result(), server["process_id"]])


def _idle_shares(contenders: list[Contender]) -> list[float]:
    """The share of a core that each takes without calls."""
    time.sleep(_IDLE_S)  # new members call each other back
    before_s = [cpu_s_of(each.pids) for each in contenders]
    time.sleep(_IDLE_S)
    return [(cpu_s_of(each.pids) - was_s) / _IDLE_S for each, was_s in zip(contenders, before_s, strict=True)]


def _row(contenders: list[Contender], idle_shares: list[float], interface: str, name: str) -> str:
    for each in contenders:
        each.do(worker.prepare, interface, name)
    time.sleep(_SAVED_AFTER_S)
    began_s = time.monotonic()
    before_s = [cpu_s_of(each.pids) for each in contenders]
    own_s, their_s = (each.do(worker.run, interface, name) for each in contenders)
    time.sleep(_SAVED_AFTER_S)
    elapsed_s = time.monotonic() - began_s
    own_us, their_us = (
        1e6 * (cpu_s_of(each.pids) - was_s - idle * elapsed_s) / INTERFACES[interface][1][name].count
        for each, was_s, idle in zip(contenders, before_s, idle_shares, strict=True)
    )
    cells = f"{own_us:,.0f} | {own_us / their_us:.2f} | {1e6 * own_s:,.0f} | {own_s / their_s:.2f}"
    return f"| {interface} | {name} | {cells} |"


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.calls", description=__doc__)
    parser.add_argument("pattern", nargs="?", type=re.compile, default="", help="of the rows, such as 'Django: .*set'")
    parser.add_argument("--follow", action="store_true", help="the caller is on a third host, which only follows")
    chosen = parser.parse_args()
    rows = [(interface, name) for interface, (_, calls) in INTERFACES.items() for name in calls]
    rows = [row for row in rows if chosen.pattern.search(": ".join(row))]
    if not rows:
        parser.error(f"no row matches {chosen.pattern.pattern!r}")
    with ExitStack() as stack:
        contenders = [_ours(stack, follows=chosen.follow), _redis(stack)]
        idle_shares = _idle_shares(contenders)
        print("| interface | call | CPU, µs | to Redis | time, µs | to Redis |", "|---" * 6 + "|", sep="\n")
        for row in rows:
            print(_row(contenders, idle_shares, *row), flush=True)


if __name__ == "__main__":
    main()
