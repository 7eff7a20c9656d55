"""Run seeds of the swarm. The exit code is 1 if one of them breaks a guarantee."""

from __future__ import annotations

import argparse
import gc
import multiprocessing
import secrets
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from tests.swarm.bugs import BUGS, planted
from tests.swarm.drawing import draw
from tests.swarm.patching import try_all
from tests.swarm.plan import Plan
from tests.swarm.running import run, shrunk


class Report(NamedTuple):
    seed: int
    calls: int
    cpu_s: float
    failure: str
    checks: Counter[str]  # by rule
    exempted: Counter[str]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.swarm", description=__doc__)
    parser.add_argument("--seeds", type=_positive, help="how many seeds to run (default: 20)")
    first = parser.add_mutually_exclusive_group()
    first.add_argument("--seed", type=int, help="the first seed; without --seeds, show its run, shrunk if it fails")
    first.add_argument("--fresh", action="store_true", help="begin at a random seed")
    parser.add_argument("--bug", choices=BUGS, help="plant this bug, and stop at the first seed that finds it")
    parser.add_argument("--suited", action="store_true", help="skip the plans that lack what this bug needs")
    parser.add_argument("--patch", type=Path, nargs="+", help="plant each of these results of `git diff` in turn")
    parser.add_argument("--stop", action="store_true", help="stop at the first seed that fails")
    parser.add_argument("--plan", type=int, help="keep the plan of this seed, so that seeds vary only the timing")
    parser.add_argument("--jobs", type=_positive, default=1, help="processes")
    given = parser.parse_args()
    if given.suited and not given.bug:
        parser.error("--suited needs --bug")
    gc.freeze()  # each run ends with a collection, which need not look at the modules
    if given.seed is not None and given.seeds is None and not given.patch:
        return _show(_plan(given.plan, given.seed), given.bug)
    start = secrets.randbelow(10**9) if given.fresh else given.seed or 0
    seeds = range(start, start + (given.seeds or 20))
    if given.patch:
        return try_all(given.patch, seeds, given.jobs)
    if given.suited:
        suited = (seed for seed in range(start, start + 1_000 * len(seeds)) if BUGS[given.bug].suits(draw(seed)))
        seeds = islice(suited, len(seeds))
    reports = _reports(partial(_report, given.bug, given.plan), seeds, given.jobs)
    return _sweep(reports, stops=given.stop or bool(given.bug))


def _plan(kept: int | None, seed: int) -> Plan:
    return replace(draw(seed if kept is None else kept), seed=seed)


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is no number above 0")
    return int(text)


def _show(plan: Plan, bug: str | None) -> int:
    with planted(bug):
        outcome = run(plan)
        if outcome.violation:
            outcome = shrunk(outcome)
    print(outcome.story())
    print(f"\nbroken: {outcome.violation}" if outcome.violation else "\nall guarantees hold")
    return int(outcome.violation is not None)


def _sweep(coming: Iterator[Report], *, stops: bool) -> int:
    reports = []
    for report in coming:
        reports.append(report)
        if report.failure:
            print(f"--seed {report.seed} breaks: {report.failure}", flush=True)
            if stops:
                break
    _print_exemptions(reports)
    failed = sum(bool(report.failure) for report in reports)
    calls = sum(report.calls for report in reports)
    cpu_s = sum(report.cpu_s for report in reports) / len(reports)
    first = reports[0].seed
    print(f"{failed} of {len(reports)} seeds from {first} failed; {calls} requests, {cpu_s:.2f} s of CPU a seed")
    return int(failed > 0)


def _print_exemptions(reports: list[Report]) -> None:
    checks = sum((report.checks for report in reports), Counter())
    exempted = sum((report.exempted for report in reports), Counter())
    print(" checks   exempt")
    for rule, count in checks.most_common():
        print(f"{count:7} {exempted[rule] / count:8.0%}  {rule}")
    print(f"{checks.total():7} {exempted.total() / max(1, checks.total()):8.0%}  in all")


def _reports(report_of: Callable[[int], Report], seeds: Iterable[int], jobs: int) -> Iterator[Report]:
    if jobs == 1:
        yield from map(report_of, seeds)
        return
    with multiprocessing.get_context("fork").Pool(jobs) as pool:
        yield from pool.imap(report_of, seeds)


def _report(bug: str | None, kept: int | None, seed: int) -> Report:
    began = time.process_time()
    with planted(bug):
        try:
            outcome = run(_plan(kept, seed))
            failure = str(outcome.violation or "")
            checks, exempted = outcome.tally()
        except Exception:  # noqa: BLE001 - it is reported with its seed
            failure = f"the run itself\n{traceback.format_exc()}"
            return Report(seed, 0, time.process_time() - began, failure, Counter(), Counter())
    return Report(seed, len(outcome.calls), time.process_time() - began, failure, checks, exempted)


if __name__ == "__main__":
    sys.exit(main())
