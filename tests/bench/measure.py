"""Fair turns: in each round every contender runs once, in an order drawn anew. Drift of the machine hits all alike."""

import gc
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from statistics import median
from typing import NamedTuple, TypeVar

OURS = "crdtcache"

Results = Mapping[str, float]
"""What one contender did in one round: a figure by the name of what was measured. Less is better."""

T = TypeVar("T")


class Figure(NamedTuple):
    """One cell of the scoreboard. `ours` and `theirs` are medians, and `ratio` is the median of the rounds' ratios."""

    measured: str
    unit: str
    peer: str
    ours: float
    theirs: float | None = None
    ratio: float | None = None
    error: str | None = None  # why there is no ratio


class Unsupported(Exception):
    """A peer has no such feature."""


def explain(error: Exception) -> str:
    """An error in one line."""
    return " ".join(f"{type(error).__name__}: {error}".split())


@contextmanager
def started[T](
    starts: Mapping[str, Callable[[], AbstractContextManager[T]]],
) -> Iterator[tuple[dict[str, T], dict[str, str]]]:
    """Start all contenders. Yields those that run, and why the others do not."""
    running, errors = {}, {}
    with ExitStack() as stack:
        for name, start in starts.items():
            try:
                running[name] = stack.enter_context(start())
            except Exception as error:
                if name == OURS:
                    raise
                errors[name] = explain(error)
        yield running, errors


def take_turns(
    contenders: Mapping[str, Callable[[], Results]],
    rounds: int,
    unit: str,
    errors: Mapping[str, str] | None = None,
    *,
    warm_up: bool = True,
) -> list[Figure]:
    """Compare crdtcache with all others. `errors` are from their start.

    `warm_up`: several rounds are preceded by one that is not counted.
    """
    running, errors = dict(contenders), dict(errors or {})
    found: dict[str, list[Results]] = {name: [] for name in contenders}
    shuffle = random.Random(1).shuffle
    for number in range(-(warm_up and rounds > 1), rounds):
        order = list(running)
        shuffle(order)
        for name in order:
            gc.collect()
            try:
                results = running[name]()
            except Exception as error:
                if name == OURS:
                    raise
                errors[name] = explain(error)
                del running[name]
            else:
                if number >= 0:
                    found[name].append(results)
    ours = found.pop(OURS)
    figures = []
    for measured in ours[0]:
        own = [results[measured] for results in ours]
        for peer in {**found, **errors}:
            if peer in errors:
                figures.append(Figure(measured, unit, peer, median(own), error=errors[peer]))
            elif measured in found[peer][0]:
                theirs = [results[measured] for results in found[peer]]
                ratio = median(a / b for a, b in zip(own, theirs, strict=True))
                figures.append(Figure(measured, unit, peer, median(own), median(theirs), ratio))
    return figures
