"""Runs a test for many seeds, and reduces a failure to the steps that suffice."""

from __future__ import annotations

import inspect
import re
import sys
import traceback
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial, wraps
from pathlib import Path
from typing import Any, Final, NamedTuple
from unittest import SkipTest

from crdtcache.errors import ArgumentTypeError, ConfigError
from crdtcache.testing.engine.shrinking import fewer
from crdtcache.testing.simulation.cluster import Simulation
from crdtcache.testing.simulation.faults import FAULTS
from crdtcache.testing.simulation.services import Service

_MOST_RUNS: Final = 120  # of shrinking


class _Failure(NamedTuple):
    sim: Simulation
    error: BaseException

    @property
    def cause(self) -> object:
        """What two failures have in common if they are the same: the class of the error, and where it was raised."""
        frames = traceback.walk_tb(self.error.__traceback__)
        return type(self.error), [(frame.f_code.co_filename, line) for frame, line in frames]


def chaos(
    service: Service, n: int = 3, *, seeds: int | Iterable[int] = 20, faults: Sequence[str] = FAULTS, **options: Any
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Run the decorated test in a `Simulation` with these arguments, once for each seed.

        @chaos(Shop, seeds=50)
        def test_no_item_is_lost(sim):
            calls = [sim.request(Shop.add, item, after=1) for item in range(20)]
            sim.settle()
            assert sim.call(Shop.items) >= {call.args[0] for call in calls if call.result}

    `seeds` is their number, or a list. The test's first parameter after `self` gets the simulation, and the others get
    fixtures, which all runs share. A failure names its seed and the steps that suffice, and leaves a picture of them in
    the current folder.
    """
    chosen = _listed(seeds)
    if "seed" in options:
        raise ConfigError(f"chaos() takes a list of seeds: write seeds=[{options['seed']!r}]")
    simulation = partial(Simulation, service, n, faults=faults, **options)
    simulation(seed=chosen[0])  # which checks the arguments

    def decorate(test: Callable[..., None]) -> Callable[..., None]:
        signature = inspect.signature(test)
        parameters = list(signature.parameters.values())
        position = int(bool(parameters) and parameters[0].name == "self")
        if inspect.iscoroutinefunction(test) or len(parameters) <= position:
            raise ArgumentTypeError(f"write `def {test.__name__}(sim):`; only the handlers of requests can be async")
        del parameters[position]

        @wraps(test)
        def run_all(*args: Any, **fixtures: Any) -> None:
            __tracebackhide__ = True

            def run(seed: int, without: Collection[int] = ()) -> _Failure | None:
                __tracebackhide__ = True
                with simulation(seed=seed, without=without) as sim:
                    try:
                        test(*args[:position], sim, *args[position:], **fixtures)
                        sim.settle()  # so that no request's error goes unseen
                    except (ConfigError, SkipTest):
                        raise
                    except _failures() as error:
                        return _Failure(sim, error)
                return None

            for seed in chosen:
                if (failure := run(seed)) is not None:
                    raise _explained(test.__name__, failure, partial(run, seed))

        vars(run_all)["__signature__"] = signature.replace(parameters=parameters)
        return run_all

    return decorate


def _listed(seeds: object) -> list[int]:
    each = range(seeds) if isinstance(seeds, int) else seeds
    if not isinstance(each, Iterable) or not (listed := list(each)):
        raise ConfigError(f"seeds={seeds!r}: a number of at least 1, or a list such as [7]")
    return listed


def _failures() -> tuple[type[BaseException], ...]:
    pytest = sys.modules.get("pytest")
    return (Exception,) if pytest is None else (Exception, pytest.fail.Exception)


def _explained(name: str, first: _Failure, run: Callable[[Collection[int]], _Failure | None]) -> BaseException:
    """The error of the smallest run, with notes."""
    seed = first.sim.seed
    again = run(())
    if again is not None and str(again.sim) == str(first.sim):
        sim, error = _shrunk(first, run)
        summary = f"seeds=[{seed}] repeats this. Of {len(first.sim.steps)} steps, these suffice"
    else:
        sim, error = first
        summary = (
            f"Seed {seed} ran differently the second time, so it was not shrunk. Reset what outlives a run, such as a "
            "fake database, at the start of the test. The steps"
        )
    path = Path(re.sub(r"\W", "_", name) + f"-{seed}.svg")
    try:
        path.write_text(sim.picture(), encoding="utf-8")
        error.add_note(f"{summary} ({path}):")
    except OSError as unwritten:
        error.add_note(f"{summary} (no picture: {unwritten}):")
    error.add_note(str(sim))
    return error


def _shrunk(first: _Failure, run: Callable[[Collection[int]], _Failure | None]) -> _Failure:
    numbers = dict.fromkeys(step.number for step in first.sim.steps if step.number is not None)
    smallest = first
    tried: set[tuple[int, ...]] = set()

    def still_fails(kept: tuple[int, ...]) -> bool:
        nonlocal smallest
        if kept in tried or len(tried) == _MOST_RUNS:
            return False
        tried.add(kept)
        failure = run(numbers.keys() - kept)
        if failure is None or failure.cause != first.cause:
            return False
        smallest = failure
        return True

    fewer(numbers, still_fails)
    return smallest
