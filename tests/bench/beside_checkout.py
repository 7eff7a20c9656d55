"""A worker's CPU for a hit, a miss and a `set`, beside another checkout: `python -m tests.bench.beside_checkout OTHER`.

Each checkout needs its extension, and gets two production hosts. The checkouts take turns.
"""

import argparse
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from tests.bench.processes import TIMEOUT_S
from tests.bench.service.deployment import in_production
from tests.system.followers.support import replicas_in
from tests.waiting import eventually

_CALLS = {"hit": 100_000, "miss": 2_000, "set": 2_000}  # in one turn

# For each line with the name of a call and a count, it prints the CPU time of one call, in all its threads.
_WORKER = """
import itertools, sys, time
import crdtcache

cache = crdtcache.connect(ttl="1h")
assert cache.wait_ready(60)
numbers = itertools.count()

@cache.cached(key="row:{number}")
def row(number):
    return "x" * 100

calls = {
    "hit": lambda: row(-1),
    "miss": lambda: row(next(numbers)),
    "set": lambda: cache.set(f"text:{next(numbers) % 1_000}", "x" * 100),
}
for name, count in map(str.split, sys.stdin):
    call = calls[name]
    began_s = time.process_time()
    for _ in range(int(count)):
        call()
    assert cache.wait_replicated(timeout=60)
    print((time.process_time() - began_s) / int(count), flush=True)
"""


def _start_hosts(stack: ExitStack, folder: Path, checkout: Path) -> subprocess.Popen[str]:
    """Returns the worker of one of the two."""
    for variables in in_production(folder, 2):
        worker = subprocess.Popen(
            [sys.executable, "-P", "-c", _WORKER],
            env={**os.environ, **variables, "PYTHONPATH": str(checkout.resolve())},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        stack.enter_context(worker)
    return worker


def _cpu_s(worker: subprocess.Popen[str], call: str) -> float:
    print(call, _CALLS[call], file=worker.stdin, flush=True)
    return float(worker.stdout.readline())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("other", type=Path)
    parser.add_argument("--rounds", type=int, default=25, help="default: %(default)s")
    chosen = parser.parse_args()
    if not (chosen.other / "crdtcache/__init__.py").is_file():
        parser.error(f"{chosen.other} has no package crdtcache")
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.callback(eventually, lambda: not replicas_in(folder), TIMEOUT_S)
        workers = [_start_hosts(stack, folder, each) for each in (Path(__file__).parents[2], chosen.other)]
        for call in _CALLS:
            turns = [[_cpu_s(worker, call) for worker in workers] for _ in range(chosen.rounds)]
            own_us, other_us = (1e6 * median(each) for each in zip(*turns, strict=True))
            ratio = median(own / other for own, other in turns)
            print(f"{call}: {own_us:.2f} µs here, {other_us:.2f} µs there, ratio {ratio:.2f}", flush=True)


if __name__ == "__main__":
    main()
