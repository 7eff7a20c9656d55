"""Hosts of the production set-up with one worker each, which runs the functions that it is given."""

import multiprocessing
import os
import signal
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import crdtcache
from tests.bench.processes import TIMEOUT_S
from tests.bench.service.deployment import following, in_production
from tests.system.followers.support import replicas_in
from tests.waiting import eventually


@cache
def node() -> crdtcache.Node:
    return crdtcache.connect(ttl="1h")


def _join(variables: dict[str, str]) -> bool:
    os.environ.update(variables)
    return bool(node().wait_ready(TIMEOUT_S))


def _leave() -> None:
    node().close()


def end_replicas(folder: Path) -> None:
    """They would wait for new workers, because this process is the supervisor of the former ones."""
    for pid in replicas_in(folder):
        os.kill(pid, signal.SIGTERM)
    eventually(lambda: not replicas_in(folder), TIMEOUT_S)


def start_workers(
    stack: ExitStack, folder: Path, hosts: int, followers: int = 0, **first: str
) -> list[ProcessPoolExecutor]:
    """The workers of the hosts with replicas, and then of those that only follow. `first`: variables of the first."""
    stack.callback(end_replicas, folder)
    variables = in_production(folder, hosts)
    variables += [following(folder, variables[0]) for _ in range(followers)]
    variables[0].update(first)
    context = multiprocessing.get_context("spawn")
    workers = [stack.enter_context(ProcessPoolExecutor(1, context)) for _ in variables]
    joins = [worker.submit(_join, each) for worker, each in zip(workers, variables, strict=True)]
    if not all(join.result() for join in joins):
        raise SystemExit("the hosts have not become ready")
    for worker in workers:
        stack.callback(worker.submit, _leave)
    return workers
