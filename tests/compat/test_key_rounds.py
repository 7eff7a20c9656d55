"""Key GC rounds beside the releases that take part in them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from sim.engine import released
from sim.engine.runs import run
from sim.scenarios import find
from tests.protocol.test_rounds import Cluster, fill_with_rows

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("release", "is_early"), [("0.4.0", False), ("0.5.0", False), ("0.6.0", True)])
def test_no_round_is_early_beside_a_release_that_would_not_tell_of_its_disk(release, is_early):
    world = Cluster("a", maxsize=None)
    world.add("old", released=release)
    world.link_all()
    world.run(100)
    fill_with_rows(world, 240)
    world.run(600, 20)
    assert bool(world["a"].report.stats()["forgotten"]) == is_early


def violation_after_a_round_of_0_6_0():
    """In this plan, all nodes run the release, evict a value, and forget its key in a round."""
    plan = find("beside-the-release").draw(880_019, None)
    machines = tuple(replace(machine, release="0.6.0", upgrade_ms=1 << 40) for machine in plan.machines)
    start = released.replica
    with pytest.MonkeyPatch.context() as patch:  # the simulator gives a release no limit of bytes
        patch.setattr(released, "replica", lambda **given: start(**given | {"max_bytes": 32_000}))
        return run(plan.but(machines=machines)).violation


@pytest.mark.long
def test_a_release_may_forget_what_no_member_has_named():
    assert violation_after_a_round_of_0_6_0() is None


def test_but_not_without_raising_its_horizon(monkeypatch):
    forgetting = released.module("core.map.forgetting", "0.6.0")
    monkeypatch.setattr(forgetting, "_forget_ghosts", lambda lwwmap, keys: lwwmap.table.drop(keys))
    assert violation_after_a_round_of_0_6_0().invariant == "I6"


def test_and_no_value_that_is_in_use(monkeypatch):
    plan = find("sessions-among-rows").draw(0, None)
    old = replace(plan.machines[0], release="0.6.0", upgrade_ms=plan.calm_ms)
    # The release flags no session, and evicts its copies of the others. Their keys must outlast its rounds.
    ops = tuple(op for op in plan.ops if op.key != "session0" and not (op.node == 0 and op.key.startswith("session")))
    plan = plan.but(machines=(old, *plan.machines[1:]), ops=ops)
    # The simulator gives a release no limit of bytes, and no round begins beside a much larger member (F8).
    start = released.replica
    monkeypatch.setattr(released, "replica", lambda **given: start(**given | {"max_bytes": old.max_bytes}))
    assert run(plan).violation is None
    rounds = released.module("core.gc.evicted_keys", "0.6.0")
    monkeypatch.setattr(rounds._Names, "__contains__", lambda *_: False)
    assert run(plan).violation.invariant == "I20"
