"""The table in Python beside release 0.2.0: the rows of `calls`, and writes and a fill with one peer.

Each version runs in a process of its own, `python -m tests.bench.fallback COUNT`, which measures the rows that its
input names.
"""

from __future__ import annotations

import gc
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from tests.bench import bootstrap, calls, replication
from tests.bench.measure import OURS, Figure, Results, started, take_turns

TOP = Path(__file__).parents[2]
RELEASE = "0.2.0"


def serve(count: int) -> None:
    """Print the names of the rows, and then the results of each that is named."""
    batches = calls.batches(calls.node, count) | calls.django_batches(calls.DJANGO, {"listen": None}, count)
    rows: dict[str, Callable[[], Results]] = {name: partial(calls.row, name, each) for name, each in batches.items()}
    keys = [f"user-{number:08d}" for number in range(2 * count)]
    with replication.pair(OURS, tls=False) as (writer, peer), bootstrap.donor(OURS, keys, tls=False) as donor:
        rows["many writes"] = lambda: {
            "one of many writes until visible": 1e3 * replication.many(writer, peer, writer.write_texts, count)
        }
        rows["one write"] = lambda: {"a single write until visible": 1e3 * median(replication.single(writer, peer, 60))}
        rows["fill"] = lambda: {
            "an entry of a fill": 1e6 * bootstrap.join(OURS, donor, keys, False)["fill"] / len(keys)
        }
        gc.collect()
        gc.freeze()
        print(json.dumps(list(rows)), flush=True)
        for line in sys.stdin:
            print(json.dumps(rows[line.strip()]()), flush=True)


class Version:
    """The process of one version."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def answer(self) -> Any:
        assert self._process.stdout is not None
        return json.loads(self._process.stdout.readline())

    def run(self, row: str) -> Results:
        print(row, file=self._process.stdin, flush=True)
        return self.answer()


@contextmanager
def version(name: str, count: int) -> Iterator[Version]:
    from sim.engine.releases import archive

    with tempfile.TemporaryDirectory() as folder:  # it is first on the path, and empty for this checkout
        if name == RELEASE:
            archive(RELEASE).extractall(folder)
        environment = {**os.environ, "PYTHONSAFEPATH": "1", "PYTHONPATH": os.pathsep.join([folder, str(TOP)])}
        if name == OURS:
            environment["CRDTCACHE_PURE_PYTHON"] = "1"
        command = [sys.executable, "-m", "tests.bench.fallback", str(count)]
        with subprocess.Popen(
            command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        ) as run:
            yield Version(run)


def measure(quick: bool) -> Iterator[Figure]:
    """All rows, and once more the one with the highest ratio."""
    rounds, count = (2, 5_000) if quick else (7, 20_000)
    found: list[Figure] = []
    with started({name: partial(version, name, count) for name in (OURS, RELEASE)}) as (versions, errors):
        rows, *_ = [each.answer() for each in versions.values()]
        for row in rows:
            turns = {name: partial(each.run, row) for name, each in versions.items()}
            found += take_turns(turns, rounds // 2 if row == "fill" else rounds, "ns", errors)
            yield found[-1]
    yield max(found, key=lambda figure: figure.ratio or 0)._replace(measured="the fallback's worst row")


if __name__ == "__main__":
    serve(int(sys.argv[1]))
