"""Runs many seeds, and decides whether they pass as a whole."""

import multiprocessing
import os
import secrets
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from tests.swarm.bugs import planted
from tests.swarm.patching import swarm
from tests.swarm.plan import Plan
from tests.swarm.running import run
from tests.swarm.tally import MOST_EXEMPT, SUBJECTS, Tally

_SEEDS_PER_REPEAT = 25
_SEEDS_FOR_SHARES = 200  # fewer vary too much


class Report(NamedTuple):
    seed: int
    cpu_s: float
    failure: str
    tally: Tally
    fingerprint: str = ""


def report_of(plan: Plan, bug: str | None) -> Report:
    began = time.process_time()
    with planted(bug):
        try:
            outcome = run(plan)
            found = "\nand: ".join(map(str, outcome.violations)), outcome.tally(), outcome.fingerprint()
        except Exception:  # noqa: BLE001 - it is reported with its seed
            found = f"the run itself\n{traceback.format_exc()}", Tally()
    return Report(plan.seed, time.process_time() - began, *found)


def in_processes(work: Callable[[Plan], Report], plans: Iterable[Plan], jobs: int) -> Iterator[Report]:
    if jobs == 1:
        yield from map(work, plans)
        return
    with multiprocessing.get_context("fork").Pool(jobs) as pool:
        yield from pool.imap(work, plans)


def search(coming: Iterable[Report], *, stops: bool, is_plain: bool) -> int:
    """Print what fails, and return the exit code. `is_plain`: the seeds have their own plans, and no planted bug."""
    reports = []
    tally = Tally()
    failed = 0
    for report in coming:
        reports.append(report)
        tally.add(report.tally)
        failure = report.failure
        if missed := report.tally.missed_keys.total():
            print(f"--seed {report.seed} misses {missed} of its keys needlessly", flush=True)
        if stops and not failure:
            failure = tally.excess_of_misses()
        if is_plain and not failure and len(reports) % _SEEDS_PER_REPEAT == 0:
            failure = difference_in_a_repeat(report)
        if failure:
            failed += 1
            print(f"--seed {report.seed} breaks: {failure}", flush=True)
            if stops:
                break
    print(tally)
    cpu_s = sum(report.cpu_s for report in reports) / len(reports)
    print(f"{failed} of {len(reports)} seeds from {reports[0].seed} failed; {cpu_s:.2f} s of CPU a seed")
    faults = list(_faults_of_the_whole(tally, judges_shares=is_plain and len(reports) >= _SEEDS_FOR_SHARES))
    for fault in faults:
        print(f"the search as a whole breaks: {fault}")
    return int(bool(failed or faults))


def _faults_of_the_whole(tally: Tally, *, judges_shares: bool) -> Iterator[str]:
    """One eviction can cost all keys of a seed. So the rate of the first few seeds says little."""
    if excess := tally.excess_of_misses():
        yield excess
    for subject, rules in SUBJECTS.items():
        if judges_shares and tally.exempt_share(rules) > MOST_EXEMPT:
            yield f"at most {MOST_EXEMPT:.0%} of the checks on {subject} are exempt"


def difference_in_a_repeat(report: Report) -> str:
    """Run a seed again, in a new process with another hash seed."""
    hash_seed = str(secrets.randbelow(2**32))
    again = swarm(f"--seed={report.seed}", variables={"PYTHONHASHSEED": hash_seed})
    if report.fingerprint in again.stdout:
        return ""
    first = os.environ.get("PYTHONHASHSEED", "random")
    return f"a seed repeats\n  it ran differently with PYTHONHASHSEED={hash_seed} than with {first}\n{again.stderr}"
