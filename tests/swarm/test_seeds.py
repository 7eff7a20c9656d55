"""Seeds of the swarm are clean, and find each planted bug. A subprocess keeps them from the suite's Django."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.swarm.bugs import BUGS

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="a simulation needs epoll")

# The seeds whose plans have found the bugs. A change of the product shifts only the timing of a plan, so several
# timings are tried. After a change of the drawing, search again as README.md shows.
PLANS = {
    "release-frees-successor": 20,
    "load-survives-clear": 67,
    "deploy-loses-workers-values": 51,
    "close-gives-up-in-an-outage": 21,
    "dogpile-stores-invalidated-load": 4,
}


def swarm(first, seeds, *more):
    command = [sys.executable, "-m", "tests.swarm", f"--seed={first}", f"--seeds={seeds}", *more]
    root = Path(__file__).parents[2]
    return subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=600, check=False)


@pytest.mark.parametrize(("first", "seeds"), [(325, 2), pytest.param(300, 15, marks=pytest.mark.slow)])
def test_the_guarantees_hold(first, seeds):
    done = swarm(first, seeds)
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"0 of {seeds} seeds" in done.stdout


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(bug):
    plan = f"--plan={PLANS[bug]}"
    done = swarm(PLANS[bug], 10, plan, f"--bug={bug}")
    found = re.search(r"--seed (\d+) breaks: (.*)", done.stdout)
    assert found, done.stdout + done.stderr
    assert found[2] in BUGS[bug].rules, done.stdout
    without = swarm(found[1], 1, plan)
    assert without.returncode == 0, without.stdout + without.stderr


NEVER_READY_AGAIN = """
import math, time
from crdtcache import Node
from tests.swarm import outside
from tests.swarm.plan import Fault, Plan, Request, SetUp
from tests.swarm.running import run

plan = Plan(0, SetUp(), (Fault(9, "kill", "eu-1", 1), Request(math.inf, "eu-1", 0, "node", "get", ("node-value-0",))))
assert run(plan).violation is None
wait_ready = Node.wait_ready
Node.wait_ready = lambda *args: wait_ready(*args) if outside.current.now() < 9 else time.sleep(30)
assert run(plan).violation.rule == "a call succeeds, except in an outage"
"""


@pytest.mark.slow
def test_a_killed_host_that_does_not_get_ready_is_found():
    subprocess.run([sys.executable, "-c", NEVER_READY_AGAIN], cwd=Path(__file__).parents[2], timeout=600, check=True)
