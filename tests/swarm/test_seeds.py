"""Seeds of the swarm are clean, and find each planted bug. A subprocess keeps them from the suite's Django."""

import difflib
import re
import shutil
import subprocess
import sys

import pytest

from crdtcache import native
from tests.swarm import suited
from tests.swarm.bugs import BUGS
from tests.swarm.drawing import KINDS_OF_PLANS, draw, kind_of_plan
from tests.swarm.patching import ROOT, swarm, try_tree
from tests.swarm.plan import Tour
from tests.swarm.tours import TOURS

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="a simulation needs epoll")


@pytest.mark.parametrize(("first", "seeds"), [(325, 1), pytest.param(298, 3, marks=pytest.mark.long)])
def test_the_guarantees_hold(first, seeds):
    done = swarm(f"--seed={first}", f"--seeds={seeds}")
    assert done.returncode == 0, done.stdout + done.stderr
    assert f"0 of {seeds} seeds" in done.stdout
    assert re.search(r"[1-9]\d+ +[\d.]+%  in all", done.stdout)


@pytest.mark.parametrize("first", [0, 123_456_789])
def test_any_hundred_seeds_have_each_tour_and_mostly_the_set_up_of_the_manual(first):
    plans = [draw(seed) for seed in range(first, first + 100)]
    assert {step.name for plan in plans for step in plan.steps if isinstance(step, Tour)} == set(TOURS)
    assert {kind_of_plan(plan.seed) for plan in plans} == set(KINDS_OF_PLANS)
    assert sum(plan.set_up.preset and plan.set_up.middleware for plan in plans) > 60


#: Where the search for a bug begins, if the suited seeds before that do not find it. A wrong hint only costs time.
HINTS = {
    "clear-deletes-known-results": 1052,
    "invalidation-misses-other-release": 99,
    "set-undoes-delete": 175,
    "result-outlives-its-part": 220,
    "release-frees-successor": 139,
    "load-survives-clear": 588,
    "flask-stores-ended-session": 347,
    "django-log-out-leaves-tag": 684,
    "dogpile-stores-invalidated-load": 131,
    "close-gives-up-in-an-outage": 14179,
    "replaced-host-ends-distrust": 347,
    "slow-host-does-not-catch-up": 47,
    "survivor-evicts-sessions": 463,
    "key-gc-forgets-tags": 11,
    "failover-stops-increments": 62953669,
    "other-region-ends-lock": 80,
    "choked-link-unnoticed": 87,
    "key-gc-forgets-absent-host": 71,
    "second-late-invalidation-unnoticed": 25,
    "fill-survives-its-pattern": 18,
    "session-is-a-fill": 77,
    "election-ignores-concurrent-writes": 23,
}


def seed_that_finds(bug):
    done = swarm(f"--bug={bug}", "--suited", f"--seed={HINTS.get(bug, 0)}", "--seeds=40")
    found = re.search(r"--seed (\d+) breaks: (.*)", done.stdout)
    assert found, done.stdout + done.stderr
    return found[1], [found[2], *re.findall(r"^and: (.*)", done.stdout, re.MULTILINE)]


@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found_by_a_seed_that_passes_without_it(bug):
    if BUGS[bug].suits is suited.shares_memory and native.extension is None:
        pytest.skip("shared memory needs the extension")
    seed, rules = seed_that_finds(bug)
    assert not set(rules).isdisjoint(BUGS[bug].rules)
    without = swarm(f"--seed={seed}", "--seeds=1")
    assert without.returncode == 0, without.stdout + without.stderr


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("git"), reason="git applies the patches")
def test_each_patch_is_tried_in_a_copy_of_its_own(tmp_path):
    name = "crdtcache/node.py"
    lines = (ROOT / name).read_text().splitlines(keepends=True)
    added = {tmp_path / "broken": "Node.wait_ready = None\n", tmp_path / "harmless": "pass\n"}
    for patch, line in added.items():
        patch.write_text("".join(difflib.unified_diff(lines, [*lines, line], f"a/{name}", f"b/{name}")))
    done = swarm("--seed=325", "--seeds=1", "--patch", *map(str, added))
    assert done.stdout.splitlines() == [
        "broken: --seed 325 breaks: the run itself",
        "harmless: not found",
        "found 1 of 2, each within 1 seeds from 325",
    ], done.stderr


NEVER_READY_AGAIN = """
import math, sys, time
from crdtcache import Node
from tests.swarm import outside
from tests.swarm.plan import Fault, Plan, Request, SetUp
from tests.swarm.running import run

read = Request(math.inf, "eu-1", 0, "node", "get", ("node-value-0", "one"))
plan = Plan(0, SetUp(), (Fault(9, "kill", sys.argv[1], 1), read))
assert run(plan).violation is None
wait_ready = Node.wait_ready
Node.wait_ready = lambda *args: wait_ready(*args) if outside.current.now() < 9 else time.sleep(int(sys.argv[2]))
assert run(plan).violation.rule == "a call succeeds, except in an outage"
"""


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize(("killed", "unready_s"), [("eu-1", "30"), ("all", "50")])
def test_a_killed_host_that_does_not_get_ready_is_found(killed, unready_s):
    subprocess.run([sys.executable, "-c", NEVER_READY_AGAIN, killed, unready_s], cwd=ROOT, timeout=600, check=True)


TWO_DEPLOYS_AND_A_CUT = """
import math
from tests.swarm.bugs import planted
from tests.swarm.plan import Fault, Plan, Request, SetUp
from tests.swarm.running import run

def outcome(cut_at):
    steps = (
        Fault(1, "deploy", "eu-1", 3),
        Fault(cut_at, "cut", "eu-1", 13 - cut_at),
        Request(7, "eu-2", 0, "node", "put", ("node-value-0", 1, None, "one")),
        Fault(10, "deploy", "eu-2", 1),
        Request(math.inf, "eu-1", 0, "node", "get", ("node-value-0", "one")),
    )
    return run(Plan(0, SetUp(n=2, join_timeout=2), tuple(sorted(steps, key=lambda step: step.at))))

assert outcome(cut_at=2).violation is None
assert outcome(cut_at=5).violation is None
with planted("close-gives-up-in-an-outage"):
    assert outcome(cut_at=5).violation is not None
"""


@pytest.mark.slow
def test_a_closing_host_must_wait_for_a_new_one_that_it_has_met():
    subprocess.run([sys.executable, "-c", TWO_DEPLOYS_AND_A_CUT], cwd=ROOT, timeout=600, check=True)


BOTH_REPLICAS_KILLED = """
import math
from unittest.mock import patch
from crdtcache.followers.protocol.write_queue import Queue
from tests.swarm.plan import Fault, Plan, Request, SetUp
from tests.swarm.running import run

def outcome(*faults):
    steps = (
        *faults,
        Request(5, "eu-1", 0, "node", "put", ("node-value-0", 1, None, "one")),
        Fault(7, "kill", "eu-2", 0.2, process="replica"),
        Fault(7.001, "kill", "eu-1", 0.2, process="replica"),  # before the other successor has copied it
        Request(math.inf, "eu-2", 0, "node", "get", ("node-value-0", "one")),
    )
    return run(Plan(0, SetUp(n=2, one_copy_per_host="process", shared_memory=True), steps))

cut = Fault(4, "cut", "eu-2", 8)  # so the worker keeps its write
lost, resent = outcome(), outcome(cut)
assert (lost.calls[-1].result, lost.violation) == (None, None)
assert (resent.calls[-1].result, resent.violation) == (1, None)
with patch.object(Queue, "rewind", lambda queue, **_: queue.replace(list(queue.unsent))):
    assert outcome(cut).violation.rule == "a value in use stays"
"""


@pytest.mark.slow
def test_a_worker_that_resends_nothing_is_found_although_both_replicas_are_killed():
    subprocess.run([sys.executable, "-c", BOTH_REPLICAS_KILLED], cwd=ROOT, timeout=600, check=True)


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 2, 3, 4])
def test_a_seed_repeats_under_another_hash_seed(seed):
    first, second = (swarm(f"--seed={seed}", variables={"PYTHONHASHSEED": each}).stdout for each in "16")
    assert re.search(r"fingerprint: \w+", first)[0] in second


def test_the_package_of_another_tree_is_the_one_that_runs(tmp_path):
    (tmp_path / "crdtcache").mkdir()
    (tmp_path / "crdtcache/__init__.py").write_text("raise SystemExit(7)")
    assert try_tree(tmp_path, []) == 7
