"""What requests notice when a replica is killed beside a healthy host: `python -m tests.bench.killed_replica`.

Two production hosts have one worker each, and 200,000 rows of 1 kB. Each worker serves 100 requests a second under the
middleware. A request reads five rows, and every tenth is a POST that also changes one.
"""

import argparse
import os
import random
import signal
import tempfile
import time
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple
from wsgiref.util import setup_testing_defaults

from crdtcache.contrib.middleware import CrdtCacheWSGI
from tests.bench.processes import TIMEOUT_S
from tests.bench.production_workers import node, start_workers
from tests.system.followers.support import replicas_in

_ROWS = 200_000
_BATCH = 1_000
_CALM_S = 2
_FAULT_S = 8


class Served(NamedTuple):
    longest_s: float
    requests: int
    missed_rows: int


def _fill() -> None:
    for start in range(0, _ROWS, _BATCH):
        node().set_many({f"row:{number}": os.urandom(1_000) for number in range(start, start + _BATCH)})
    if not node().wait_replicated(to="region", timeout=TIMEOUT_S):
        raise TimeoutError("the other host lacks rows")


def _page(environ: dict[str, Any], start_response: Any) -> list[bytes]:
    keys = [f"row:{number}" for number in random.sample(range(_ROWS), 5)]
    environ["missed"].extend(key for key in keys if node().fetch(key) is None)
    if environ["REQUEST_METHOD"] == "POST":
        node().set(keys[0], os.urandom(1_000))
    start_response("200 OK", [])
    return [b"a page"]


def _serve(seconds: float) -> Served:
    """A failed request ends the benchmark."""
    site = CrdtCacheWSGI(_page, node())
    times: list[float] = []
    missed: list[str] = []
    end_s = time.monotonic() + seconds
    for number in count(1):
        environ = {"REQUEST_METHOD": "GET" if number % 10 else "POST", "missed": missed}
        setup_testing_defaults(environ)
        began_s = time.monotonic()
        body = site(environ, lambda *_: None)
        list(body)
        getattr(body, "close", list)()
        times.append(time.monotonic() - began_s)
        if began_s > end_s:
            break
        time.sleep(0.01)
    return Served(max(times), len(times), len(missed))


def measure() -> Served:
    """The requests of both hosts together."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        workers = start_workers(stack, folder, 2)
        workers[0].submit(_fill).result()
        time.sleep(_CALM_S)  # for the disks
        runs = [worker.submit(_serve, _CALM_S + _FAULT_S) for worker in workers]
        time.sleep(_CALM_S)
        os.kill(replicas_in(folder)[0], signal.SIGKILL)
        longest, requests, missed = zip(*(run.result() for run in runs), strict=True)
    return Served(max(longest), sum(requests), sum(missed))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="default: %(default)s")
    longest = []
    for _ in range(parser.parse_args().rounds):
        served = measure()
        longest.append(served.longest_s)
        print(f"{served.requests:,} requests, {served.missed_rows} missed rows, the longest {served.longest_s:.2f} s")
    print(f"the longest request takes {median(longest):.2f} s in the median")


if __name__ == "__main__":
    main()
