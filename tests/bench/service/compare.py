"""The cost of a request beside Redis, and the hit ratio where they tie: `python -m tests.bench.service.compare`."""

import argparse
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from statistics import median
from typing import NamedTuple

from tests.bench.measure import OURS
from tests.bench.service.deployment import SERVERS, Backend, Deployment

RIVALS = ("Redis", "Redis with `MGET`")
_INVALIDATIONS = (0, 0.1, 1, 3)


class Row(NamedTuple):
    """The medians of the rounds. `ratios` has our rate, divided by that of each rival."""

    invalidations: float
    hit_ratio: float
    rate: float
    ratios: dict[str, float]


def measure(framework: str, rounds: int, seconds: int) -> Iterator[Row]:
    """The contenders take turns, so that a drift of the machine hits all alike."""
    with ExitStack() as stack:
        ours = Deployment(stack, framework)
        redis = Deployment(stack, framework, Backend.PLAIN_REDIS)
        contenders = {OURS: ours.run, RIVALS[0]: redis.run, RIVALS[1]: partial(redis.run, batched=True)}
        for run in contenders.values():
            run(seconds, 0)
        for invalidations in _INVALIDATIONS:
            turns = [{name: run(seconds, invalidations) for name, run in contenders.items()} for _ in range(rounds)]
            if any(run.failed for turn in turns for run in turn.values()):
                raise SystemExit(f"requests have failed: {turns}")
            yield Row(
                invalidations,
                median(turn[OURS].hit_ratio for turn in turns),
                median(turn[OURS].rate for turn in turns),
                {rival: median(turn[OURS].rate / turn[rival].rate for turn in turns) for rival in RIVALS},
            )


def break_even(rows: list[Row], rival: str) -> str:
    """Where `rival` begins to win. Between two rows, the time of a request grows in proportion to its misses."""

    def saved_s(row: Row) -> float:
        return (row.ratios[rival] - 1) / row.rate

    if saved_s(rows[0]) < 0:
        return f"{rival} wins even at {100 * rows[0].hit_ratio:.0f} % hits"
    for won, lost in pairwise(rows):
        if saved_s(lost) < 0:
            share = saved_s(won) / (saved_s(won) - saved_s(lost))
            hit_ratio = won.hit_ratio - share * (won.hit_ratio - lost.hit_ratio)
            return f"{rival} wins below {100 * hit_ratio:.0f} % hits"
    return f"{rival} still loses at {100 * rows[-1].hit_ratio:.0f} % hits"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=4, help="default: %(default)s")
    parser.add_argument("--seconds", type=int, default=2, help="of each run; default: %(default)s")
    chosen = parser.parse_args()
    print("A cost is the time of a request, divided by that on Redis. Below 1, crdtcache is cheaper.\n")
    print(f"| | invalidations in a request | hits | requests a second | cost, to {' | cost, to '.join(RIVALS)} |")
    print("|---|---|---|---|---|---|")
    verdicts = []
    for framework in SERVERS:
        rows = list(measure(framework, chosen.rounds, chosen.seconds))
        for row in rows:
            costs = " | ".join(f"{1 / ratio:.2f}" for ratio in row.ratios.values())
            print(f"| {framework} | {row.invalidations} | {100 * row.hit_ratio:.0f} % | {row.rate:,.0f} | {costs} |")
        verdicts.append(f"{framework}: {', and '.join(break_even(rows, rival) for rival in RIVALS)}.")
    print("", *verdicts, sep="\n")


if __name__ == "__main__":
    main()
