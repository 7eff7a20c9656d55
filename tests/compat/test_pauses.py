"""A replica that stalled catches up from a peer of the release."""

from __future__ import annotations

import pytest

from crdtcache.tuning import Tuning
from sim.engine.manual import World
from tests.unit.core.members.test_pauses import catch_up, run_only

pytestmark = pytest.mark.usefixtures("released")


def test_a_peer_of_release_0_2_0_answers():
    world = World("a", tuning=Tuning())
    world.add("b", released=True)
    world.put("b", "token", "valid")
    world.calm()
    run_only(world, "b", 1_600)
    world.delete("b", "token")
    assert catch_up(world) <= 200
    assert world.get("a", "token") is None
