"""Trials of the strict rate limit and of locks, with six real workers on three hosts. They mostly sleep.

    python -m tests.system.chaos.exclusion [bursts] [job] [pauses] [--set-up default|process]

bursts  100 bursts of 30 calls at once: each admits exactly the manual's strict limit of 5.
job     A renewed lock with a TTL of 3 s has one holder through a job of 30 s, and is free within its TTL after a kill.
pauses  A waiting worker and its replica are stopped for 0.5 to 3 s while another takes the lock. It never gets it too.

The exit status is 1 if a trial fails. `test_exclusion.py` runs short forms.
"""

import argparse
import logging
import multiprocessing
import os
import signal
import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import product

from crdtcache import LockError, Node
from tests.bench.processes import TIMEOUT_S, new_cluster
from tests.ports import free_port
from tests.waiting import eventually

SET_UPS = "default", "process"
PAUSES_S = 0.5, 0.9, 1.15, 1.4, 1.6, 1.9, 2.15, 2.5, 3.0
LIMIT, CALLS = 5, 30

# ---- in a worker -----------------------------------------------------------------------------------------------------

_node: Node
_blocks = ExitStack()


def _start(folder, settings):
    global _node  # noqa: PLW0603
    os.environ["TMPDIR"] = os.environ["XDG_RUNTIME_DIR"] = tempfile.tempdir = folder  # this makes a host
    logging.getLogger("crdtcache").setLevel(logging.ERROR)
    _node = Node(**settings).start(TIMEOUT_S)
    return os.getpid()


def _meet(peers):
    """Wait for so many peers, and return the process that has this worker's replica."""
    eventually(lambda: sum(peer.connected for peer in _node.peers) >= peers and _node.wait_ready(0))
    _node["met"] = True
    eventually(lambda: _node.wait_replicated(to="all"))
    return int(((_node.status().get("host") or {}).get("full_node") or _node.name).split("-")[-1])


def _guess(user, calls, at_s):
    def may_try(_):
        time.sleep(max(0, at_s - time.monotonic()))
        return any(_node.add(f"tries:{user}:{n}", True, ttl="15m", confirm="region") for n in range(LIMIT))

    with ThreadPoolExecutor(calls) as pool:
        return sum(pool.map(may_try, range(calls)))


def _take(name, timeout, ttl=600, renew=False):
    """Take a lock and keep it. Returns the time and the token, or None."""
    with suppress(LockError):
        token = _blocks.enter_context(_node.lock(name, ttl, timeout=timeout, renew=renew)).token
        return time.monotonic(), token
    return None


def _release():
    _blocks.close()


def _write_briefly():
    """As the requests of a busy site do. It marks a paused member as stalled."""
    _node["session"] = 1
    _node.wait_replicated(to="region", timeout=0.2, skip_stalled=True)


# ---- in the parent ---------------------------------------------------------------------------------------------------


class Service:
    """Workers on `hosts` hosts, two on each. Workers 0 and 1 are on different ones."""

    def __init__(self, stack: ExitStack, set_up: str, hosts: int = 3) -> None:
        shares, self.size = set_up == "process", 2 * hosts
        folders = [stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)) for _ in range(hosts)]
        addresses = [f"127.0.0.1:{free_port()}" for _ in range(hosts if shares else self.size)]
        settings = new_cluster(peers=addresses, **({"one_copy_per_host": "process"} if shares else {}))
        spawn = multiprocessing.get_context("spawn")
        self._workers = [stack.enter_context(ProcessPoolExecutor(1, spawn)) for _ in range(self.size)]
        self.pids, self.replicas = [], []
        stack.callback(lambda: _send(signal.SIGKILL, {*self.pids, *self.replicas}))
        own = [(folders[n % hosts], settings | {"listen": addresses[n % len(addresses)]}) for n in range(self.size)]
        self.pids += _results([self.ask(n, _start, *each) for n, each in enumerate(own)])
        self._peers = hosts + 1 if shares else self.size - 1
        self.replicas += self.meet()

    def ask(self, number: int, function, *arguments) -> Future:
        return self._workers[number].submit(function, *arguments)

    def call(self, number: int, function, *arguments):
        return self.ask(number, function, *arguments).result(TIMEOUT_S)

    def meet(self) -> list[int]:
        return _results([self.ask(number, _meet, self._peers) for number in range(self.size)])


def _results(calls):
    return [call.result(TIMEOUT_S) for call in calls]


def _send(number, pids):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


@contextmanager
def _stopped(pids, seconds):
    _send(signal.SIGSTOP, pids)
    end_s = time.monotonic() + seconds
    try:
        yield
        time.sleep(max(0, end_s - time.monotonic()))
    finally:
        _send(signal.SIGCONT, pids)


def bursts(service: Service, count: int = 100) -> Iterator[str]:
    """Yields the faults, as the other trials do."""
    for user in range(count):
        arguments = user, CALLS // service.size, time.monotonic() + 0.05
        admitted = sum(_results([service.ask(number, _guess, *arguments) for number in range(service.size)]))
        if admitted != LIMIT:
            yield f"burst {user} admitted {admitted}"


def pauses(service: Service, lengths_s: Sequence[float] = PAUSES_S) -> Iterator[str]:
    """Worker 1 asks for the lock as soon as it resumes, or has been asking for it since before its pause."""
    for pause_s, way in product(lengths_s, ("asks afterwards", "on a busy site", "waits already")):
        name = f"{pause_s} s, {way}"
        if way == "waits already":
            assert service.call(2, _take, name, TIMEOUT_S)
            rival = service.ask(1, _take, name, pause_s + 1)
            time.sleep(0.1)
        with _stopped({service.pids[1], service.replicas[1]}, pause_s):
            if way == "waits already":
                service.ask(2, _release)
            else:
                rival = service.ask(1, _take, name, 0.3)
            if way == "on a busy site":
                service.ask(0, _write_briefly)
            holder = service.ask(0, _take, name, pause_s + 1)
        if all(_results([holder, rival])):
            yield f"two holders after a pause of {name}"
        for number in 0, 1:
            service.ask(number, _release).exception(TIMEOUT_S)
        service.meet()


def job(service: Service, job_s: float = 30, ttl_s: float = 3, late_s: float = 0.2) -> Iterator[str]:
    """It kills worker 0, so run it last. `late_s` is the time that a waiting caller gets to take the free lock."""
    _, token = service.call(0, _take, "job", TIMEOUT_S, ttl_s, True)
    if any(_results([service.ask(number, _take, "job", job_s) for number in range(1, service.size)])):
        yield "a second holder during the job"
        return
    heir = service.ask(1, _take, "job", TIMEOUT_S)
    _send(signal.SIGKILL, [service.pids[0]])
    killed_s = time.monotonic()
    taken_s, next_token = heir.result(TIMEOUT_S)
    print(f"the next holder has the lock {taken_s - killed_s:.2f} s after the kill")
    if taken_s - killed_s > ttl_s + late_s:
        yield "the lock outlasted its TTL"
    if next_token <= token:
        yield f"token {next_token} after {token}"


def main() -> None:
    trials = {trial.__name__: trial for trial in (bursts, pauses, job)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trials", nargs="*", default=list(trials))
    parser.add_argument("--set-up", choices=SET_UPS)
    given, has_failed = parser.parse_args(), False
    if unknown := set(given.trials) - set(trials):
        parser.error(f"no trial is called {unknown.pop()!r}")
    for set_up in [given.set_up] if given.set_up else SET_UPS:
        with ExitStack() as stack:
            service = Service(stack, set_up)
            for name in filter(given.trials.__contains__, trials):
                faults = list(trials[name](service))
                print(f"{set_up}, {name}: {'; '.join(faults) or 'ok'}", flush=True)
                has_failed = has_failed or bool(faults)
    raise SystemExit(has_failed)


if __name__ == "__main__":
    main()
