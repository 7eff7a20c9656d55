"""The cost of the figures by prefix.

    python -m tests.bench.prefixes scrape           series and lock time at 1,000,000 keys with 10,000 prefixes
    python -m tests.bench.prefixes hit CHECKOUT     instructions of a hit here, relative to another checkout

Both need the extension, also in CHECKOUT. The second needs valgrind.
"""

from __future__ import annotations

import argparse
import itertools
import os
import re
import string
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from crdtcache import Node
from crdtcache.cache import state
from crdtcache.contrib.prometheus import NodeCollector
from tests.bench.stalls import TimedLock, longest
from tests.pages import TOP

RATES = (1_000, 20_000, 1_000_000)  # lookups a second
HITS = 200_000

# The share of sampled lookups depends on their rate, which valgrind would distort. So the clock is simulated.
# Callgrind writes a file at each call of getppid.
PROGRAM = f"""
import os, random, time
clock = [time.monotonic()]
time.monotonic = lambda: clock[0]
from crdtcache import Node
from crdtcache.cache import hot_keys
hot_keys.rng = random.Random(1)

def look_up(node, keys, ticks):
    for _ in range(ticks):
        clock[0] += 0.101
        node._reader.sample_lookups()
        for key in next(keys):
            node.get(key)

names = [f"user:{{number}}" for number in range(10_000)]
drawn = random.Random(1).choices(names, [1 / rank for rank in range(1, 10_001)], k=100_000)
for rate in {RATES}:
    node = Node()
    for name in names:
        node.set(name, "Ada", ttl=86_400)
    batches = iter([drawn[at : at + rate // 10] for at in range(0, 100_000, rate // 10)] * 100)
    look_up(node, batches, max(5, 30_000 // rate))
    os.getppid()
    look_up(node, batches, 10 * {HITS} // rate)
    os.getppid()
"""


def instructions(checkout: Path) -> list[float]:
    """Of one hit at each of `RATES`, with its share of the sampling and of the work in the background."""
    with tempfile.TemporaryDirectory() as folder:
        valgrind = ["valgrind", "-q", "--tool=callgrind", "--dump-before=getppid", f"--callgrind-out-file={folder}/out"]
        variables = {**os.environ, "PYTHONHASHSEED": "1", "PYTHONPYCACHEPREFIX": folder, "PYTHONDONTWRITEBYTECODE": ""}
        subprocess.run([sys.executable, "-c", "from crdtcache import Node"], cwd=checkout, env=variables, check=True)
        subprocess.run([*valgrind, sys.executable, "-c", PROGRAM], cwd=checkout, env=variables, check=True)
        dumps = sorted(Path(folder).glob("out.*"), key=lambda path: int(path.suffix[1:]))[1 - 2 * len(RATES) :: 2]
        return [int(re.search(r"totals: (\d+)", path.read_text())[1]) / HITS for path in dumps]


def hit(other: Path) -> None:
    print("| lookups a second | instructions here | there | ratio |\n|---|---|---|---|")
    for rate, here, there in zip(RATES, instructions(TOP), instructions(other), strict=True):
        print(f"| {rate:,} | {here:.0f} | {there:.0f} | {here / there:.3f} |")


def scrape() -> None:
    state.new_lock = TimedLock
    words = ["".join(letters) for letters in itertools.product(string.ascii_lowercase, repeat=3)][:10_000]
    # A hundred prefixes have most keys, so that all labels are taken.
    keys = (f"{word}:{number}" for rank, word in enumerate(words) for number in range(8_020 if rank < 100 else 20))
    with Node(listen=None, control=False, maxsize=None, max_bytes=None) as node:
        for key in keys:
            node[key] = f"{key:100}"
            node.get(key)
        count = len(node)
        longest.clear()
        began = time.thread_time()
        series = sum("prefix" in each.labels for family in NodeCollector(node).collect() for each in family.samples)
        took_ms, lock_ms = 1e3 * (time.thread_time() - began), 1e3 * max(longest.values())
    print(f"{count:,} keys: {series} series, {took_ms:.0f} ms of CPU, longest critical section {lock_ms:.1f} ms")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("what", choices=["scrape", "hit"])
    parser.add_argument("checkout", nargs="?", type=Path, default=TOP)
    chosen = parser.parse_args()
    scrape() if chosen.what == "scrape" else hit(chosen.checkout)


if __name__ == "__main__":
    main()
