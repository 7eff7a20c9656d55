"""Searches for bytes and messages that harm a node, for as long as you like.

    python -m tests.fuzz 60         60 minutes of CPU; --only hostile: the tests whose names contain this

The searches are tests of the suite, which run there with a few examples each. Here each turn takes new examples. A
failure prints the smallest example that hypothesis found, and ends the search of that test. The exit status is 1 then.
A single example that takes more than `_HANG_S` of CPU is a failure, and so is a process above `_MOST_BYTES`.
"""

import argparse
import resource
import signal
import sys
import time
import traceback
from collections.abc import Callable
from types import FrameType
from typing import NoReturn

from hypothesis import HealthCheck, settings

_HANG_S = 20.0
_MOST_BYTES = 2_000_000_000
_EXAMPLES = 300  # of one turn

settings.register_profile(
    "fuzz", max_examples=_EXAMPLES, deadline=None, database=None, print_blob=True, suppress_health_check=[*HealthCheck]
)
settings.load_profile("fuzz")  # before the tests are imported, because each takes the profile of that time


def searches() -> dict[str, Callable[[], None]]:
    """The tests by their names: handshakes, frames, and what a member may say."""
    from tests.protocol import test_hostile_members
    from tests.unit.core import test_codec
    from tests.unit.network import test_handshake, test_link

    found = {}
    for module in (test_handshake, test_link, test_codec, test_hostile_members):
        for name, test in vars(module).items():
            if name.startswith("test_") and hasattr(test, "hypothesis"):
                found[f"{module.__name__.rpartition('.')[2]}: {name[5:].replace('_', ' ')}"] = test
    return found


def _hangs(_signal: int, _frame: FrameType | None) -> NoReturn:
    raise AssertionError(f"one example took more than {_HANG_S:g} s")


def guarded(test: Callable[..., None]) -> None:
    """Limit the CPU time of each example."""
    inner = test.hypothesis.inner_test  # type: ignore[attr-defined]

    def limited(*args: object, **rest: object) -> None:
        signal.setitimer(signal.ITIMER_VIRTUAL, _HANG_S)
        try:
            inner(*args, **rest)
        finally:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)

    test.hypothesis.inner_test = limited  # type: ignore[attr-defined]


def main() -> int:
    """Search, and return the exit status."""
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__.partition("\n")[0])
    parser.add_argument("minutes", type=float, help="of CPU")
    parser.add_argument("--only", default="", help="part of the names of the tests")
    chosen = parser.parse_args()
    tests = {name: test for name, test in searches().items() if chosen.only in name}
    if not tests:
        parser.error(f"no test has {chosen.only!r} in its name; there are {', '.join(searches())}")
    signal.signal(signal.SIGVTALRM, _hangs)
    resource.setrlimit(resource.RLIMIT_DATA, (_MOST_BYTES, _MOST_BYTES))
    for test in tests.unit.values():
        guarded(test)
    used, turns, failed = dict.fromkeys(tests, 0.0), dict.fromkeys(tests, 0), []
    end, reported = time.process_time() + 60 * chosen.minutes, time.monotonic()
    while time.process_time() < end and len(failed) < len(tests):
        name = min((each for each in tests if each not in failed), key=used.__getitem__)
        began = time.process_time()
        try:
            tests[name]()
        except Exception:  # noqa: BLE001 - whatever it is, the other searches go on
            failed.append(name)
            print(f"FAILED {name}", flush=True)
            traceback.print_exc(limit=-8, file=sys.stdout)
        used[name] += time.process_time() - began
        turns[name] += 1
        if time.monotonic() - reported > 60 or time.process_time() >= end:
            reported = time.monotonic()
            left = max(0.0, end - time.process_time()) / 60
            peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024
            examples = sum(turns.values()) * _EXAMPLES
            print(f"{left:.1f} min left: {examples:,} examples, {len(failed)} failures, {peak} MB", flush=True)
    for name in tests:
        state = "FAILED" if name in failed else "ok"
        print(f"{state:6} {turns[name] * _EXAMPLES:>9,} examples, {used[name] / 60:5.1f} min  {name}")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
