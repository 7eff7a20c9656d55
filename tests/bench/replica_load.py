"""The share of a core that a replica takes at a rate of writes: `python -m tests.bench.replica_load`.

Each host of the production set-up has one worker. The workers share the rate, and write at random times.
"""

import argparse
import random
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

from tests.bench.processes import TIMEOUT_S
from tests.bench.production_workers import node, start_workers
from tests.bench.service.deployment import cpu_s_of
from tests.system.followers.support import replicas_in

_KEYS = 10_000
_TEXT = "x" * 1_000


def _set(key: str) -> None:
    node().set(key, _TEXT)


def _confirmed_delete(key: str) -> None:
    node().delete(key)
    if not node().wait_replicated(to="region", timeout=TIMEOUT_S):
        raise TimeoutError("the region has not confirmed a delete")


_WRITES = {"`set` of 1 kB": _set, "confirmed `delete`": _confirmed_delete}


def _write_for(seconds: int, write: Callable[[str], None], rate: float) -> int:
    """Returns how many writes there were. They are fewer than `rate` allows if the worker falls behind."""
    due_s = time.monotonic()
    end_s = due_s + seconds
    count = 0
    while rate and (due_s := due_s + random.expovariate(rate)) < end_s and time.monotonic() < end_s:
        time.sleep(max(0, due_s - time.monotonic()))
        write(f"row:{random.randrange(_KEYS)}")
        count += 1
    time.sleep(max(0, end_s - time.monotonic()))
    return count


def measure(hosts: int, rates: list[int], seconds: int) -> Iterator[str]:
    """The rows of the table."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        workers = start_workers(stack, folder, hosts)
        replicas = replicas_in(folder)

        def cell(write: Callable[[str], None], rate: int) -> str:
            before_s, began_s = cpu_s_of(replicas), time.monotonic()
            runs = [worker.submit(_write_for, seconds, write, rate / hosts) for worker in workers]
            reached = sum(run.result() for run in runs) / seconds
            share = (cpu_s_of(replicas) - before_s) / (time.monotonic() - began_s) / hosts
            return f"{100 * share:.0f} %" + (f" at only {reached:,.0f}" if reached < 0.85 * rate else "")

        cell(_set, 100)  # the replicas finish their start
        for name, write in _WRITES.items():
            yield f"| {name} | {hosts} | {' | '.join(cell(write, rate) for rate in rates)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, nargs="+", default=[2], help="such as 2 4 8; default: 2")
    parser.add_argument("--rates", type=int, nargs="+", default=[0, 100, 1_000], help="writes a second in the region")
    parser.add_argument("--seconds", type=int, default=5, help="of each run; default: %(default)s")
    chosen = parser.parse_args()
    print(f"| write | hosts | {' | '.join(f'{rate:,} a second' for rate in chosen.rates)} |")
    print("|---" * (2 + len(chosen.rates)) + "|")
    for hosts in chosen.hosts:
        for row in measure(hosts, chosen.rates, chosen.seconds):
            print(row, flush=True)


if __name__ == "__main__":
    main()
