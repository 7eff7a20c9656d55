"""Runs a case on one of two production hosts, and finds the fewest calls that it has made in each process.

Ticks and other upkeep fall into some rounds, and only add calls. So the least of several rounds is the case's own path.
"""

import multiprocessing
import os
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from itertools import groupby
from pathlib import Path

from crdtcache.followers import spawn_replica
from tests.bench.paths import recorder
from tests.bench.paths.cases import CASES
from tests.bench.paths.recorder import Call
from tests.bench.processes import TIMEOUT_S
from tests.bench.production_workers import end_replicas, node
from tests.bench.service.deployment import in_production

PROCESSES = ("worker", "replica", "peer")
_ROUNDS = 40
_QUIET_S = 0.005  # a round stays open for so long after its call, so that work behind the ack counts too


def _join(variables: dict[str, str], folder: Path, replica: str) -> None:
    os.environ.update(variables)
    start = "main(order)"
    hook = f"from tests.bench.paths.recorder import record\nrecord({str(folder)!r}, {replica!r})\n"
    assert spawn_replica._BOOT.endswith(start)
    spawn_replica._BOOT = spawn_replica._BOOT.removesuffix(start) + hook + start
    assert node().wait_ready(TIMEOUT_S)


def _leave() -> None:
    node().close()


def _run(case: str, folder: Path) -> None:
    recorder.record(str(folder), "worker")
    shared = recorder.open_round(folder)
    with CASES[case]() as prepare:
        for number in range(1, _ROUNDS + 1):
            call = prepare(number)
            time.sleep(_QUIET_S)
            shared[0] = number
            call()
            time.sleep(_QUIET_S)
            shared[0] = 0


def shortest_paths(case: str) -> dict[str, list[Call]]:
    """For each process, the calls of the round in which it has made the fewest."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "round").write_bytes(b"\0")
        with ExitStack() as stack:
            stack.callback(end_replicas, folder)
            context = multiprocessing.get_context("spawn")
            workers = [stack.enter_context(ProcessPoolExecutor(1, context)) for _ in range(2)]
            hosts = zip(workers, in_production(folder, 2), PROCESSES[1:], strict=True)
            for join in [worker.submit(_join, variables, folder, replica) for worker, variables, replica in hosts]:
                join.result()
            for worker in workers:
                stack.callback(worker.submit, _leave)
            workers[0].submit(_run, case, folder).result()
        return {process: _shortest(recorder.read(folder, process)) for process in PROCESSES}


def _shortest(calls: list[Call]) -> list[Call]:
    return min(([call for call in calls if call.round == number] for number in range(1, _ROUNDS + 1)), key=len)


def hop_by_hop(paths: dict[str, list[Call]]) -> str:
    """The calls of each process as a tree, with a heading where another thread goes on."""
    lines = []
    for process, calls in paths.items():
        for thread, group in groupby(calls, lambda call: call.thread):
            hop = list(group)
            lines.append(f"---- {process}, {thread}: {len(hop)} calls")
            lines += ["  " * (call.depth - 1) + call.function for call in hop]
    return "\n".join(lines)
