"""Compare the product with the model: python -m tests.model --calls 20000 [SET_UP ...]

With CRDTCACHE_PURE_PYTHON=1, the nodes use the Python table.
"""

import argparse
import asyncio
import itertools
import logging
import math
import secrets
import sys
import tempfile
import time
import warnings
from contextlib import closing
from logging.handlers import BufferingHandler
from pathlib import Path

import django.conf
import hypothesis
from django.core.cache import CacheKeyWarning
from hypothesis.internal.conjecture import providers
from hypothesis.stateful import run_state_machine_as_test

from crdtcache import native
from tests.model.clock import SharedClock
from tests.model.machine import Machine, Trial
from tests.model.set_ups import SET_UPS, SetUp
from tests.model.timeouts import stretch_timeouts

# Hypothesis derives most later examples of a search from earlier ones. Many short searches vary more.
_SETTINGS = hypothesis.settings(
    max_examples=8,
    stateful_step_count=30,
    deadline=None,
    database=None,
    derandomize=False,
    report_multiple_bugs=False,
    suppress_health_check=list(hypothesis.HealthCheck),
    phases=[hypothesis.Phase.generate, hypothesis.Phase.shrink],
)


def search(trial: Trial, seed: str, calls: int, most_differences: int, minutes: float) -> None:
    end_s = time.monotonic() + 60 * minutes
    for number in itertools.count():
        if trial.calls.total() >= calls or len(trial.differences) >= most_differences or time.monotonic() > end_s:
            return
        run_state_machine_as_test(hypothesis.seed(f"{seed} {number}")(lambda: Machine(trial)), settings=_SETTINGS)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.model", description=__doc__)
    parser.add_argument("set_ups", nargs="*", metavar="SET_UP", help=f"of {', '.join(SET_UPS)}; default: all")
    parser.add_argument("--calls", type=int, default=2_000, help="in each set-up")
    parser.add_argument("--seed", default=secrets.token_hex(3), help="default: a fresh one")
    parser.add_argument("--differences", type=int, default=1, help="leave a set-up after so many")
    parser.add_argument("--minutes", type=float, default=math.inf, help="leave a set-up after so long")
    parser.add_argument("--shrink", action="store_true", help="shorten the first failing example; it takes minutes")
    given = parser.parse_args()
    if unknown := set(given.set_ups) - SET_UPS.keys():
        parser.error(f"no such set-up: {', '.join(unknown)}")

    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    django.conf.settings.configure(SECRET_KEY="of the model test", DATABASES={"default": database})
    django.setup()
    warnings.simplefilter("ignore", CacheKeyWarning)
    errors = BufferingHandler(sys.maxsize)
    errors.setLevel(logging.ERROR)
    logging.getLogger().addHandler(errors)
    stretch_timeouts()
    # Hypothesis would also draw the constants of the modules imported so far, so a seed would not repeat a run.
    providers.is_local_module_file = lambda _: False
    has_failed = False
    with tempfile.TemporaryDirectory() as folder, asyncio.Runner() as loop:
        tempfile.tempdir = folder  # for the host lock, so that these nodes meet no others
        clock = SharedClock(Path(folder, "clock"))
        for name in given.set_ups or SET_UPS:
            print(f"{name}, {native.TABLE} table, --seed {given.seed}: ", end="", flush=True)
            with closing(SetUp(name, Path(folder, name), clock)) as set_up:
                set_up.start()
                trial = Trial(set_up, loop, given.shrink)
                search(trial, f"{given.seed} {name}", given.calls, given.differences, given.minutes)
            faults = [*trial.differences, *map(errors.format, errors.buffer)]
            errors.flush()
            print(
                f"{len(faults)} differences in {trial.calls.total()} calls of {len(trial.calls)} kinds",
                dict(trial.events),
            )
            for fault in faults:
                print(f"\n{fault}\n", flush=True)
            has_failed |= bool(faults)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
