"""The table in Python beside release 0.2.0: the rows of `calls`, and writes and a fill with one peer.

Each version runs in a process of its own, `python -m tests.bench.fallback COUNT`, which measures the rows that its
input names.
"""

from __future__ import annotations

import gc
import json
import sys
from collections.abc import Callable, Iterator
from functools import partial
from statistics import median

from tests.bench import bootstrap, calls, replication
from tests.bench.measure import OURS, Figure, Results, started, take_turns
from tests.bench.versions import version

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


def measure(quick: bool) -> Iterator[Figure]:
    """All rows, and once more the one with the highest ratio."""
    rounds, count = (2, 5_000) if quick else (7, 20_000)
    found: list[Figure] = []
    starts = {name: partial(version, name, __name__, str(count), native=False) for name in (OURS, RELEASE)}
    with started(starts) as (versions, errors):
        rows, *_ = [each.answer() for each in versions.values()]
        for row in rows:
            turns = {name: partial(each.run, row) for name, each in versions.items()}
            found += take_turns(turns, rounds // 2 if row == "fill" else rounds, "ns", errors)
            yield found[-1]
    yield max(found, key=lambda figure: figure.ratio or 0)._replace(measured="the fallback's worst row")


if __name__ == "__main__":
    serve(int(sys.argv[1]))
