"""Prints the Python calls of a case in the worker, its replica and the replica of another host."""

import argparse

from tests.bench.paths.cases import CASES
from tests.bench.paths.counting import hop_by_hop, shortest_paths


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.paths", description=__doc__)
    parser.add_argument("cases", nargs="*", choices=CASES, help="default: all")
    parser.add_argument("--trace", action="store_true", help="also print each call")
    chosen = parser.parse_args()
    for case in chosen.cases or CASES:
        paths = shortest_paths(case)
        if chosen.trace:
            print(hop_by_hop(paths))
        counts = ", ".join(f"{process} {len(calls)}" for process, calls in paths.items())
        print(f"{case}: {sum(map(len, paths.values()))} calls: {counts}", flush=True)


if __name__ == "__main__":
    main()
