"""A release stores the mark of a session and passes it on, although it does not know it."""

from __future__ import annotations

import pytest

from crdtcache.core.entry import is_session
from sim.engine.manual import World


@pytest.fixture
def world(each_release, request):
    world = World("ac")
    world.add("old", released=request.node.callspec.params["each_release"])
    world.link("a", "old")
    world.link("old", "c")
    world.run(200)
    world.put("old", "session", "Ada", 600_000)
    world.run(2_000, 50)
    return world


def assert_marked_everywhere(world):
    world.run(60_000, 200)
    entry = world.held("a", "session")
    assert is_session(entry)
    assert [world.held(name, "session") for name in world.nodes] == [entry] * 3
    assert world["c"].table.budget.sessions == 1


def test_a_mark_passes_through_a_release_and_outlasts_its_touch(world):
    world["a"].operations.note_session_read("session", world.reading("a"))
    assert_marked_everywhere(world)
    world.touch("old", "session", 900_000)
    assert_marked_everywhere(world)


@pytest.mark.parametrize("each_release", ["0.8.0"], indirect=True)
def test_a_session_is_marked_when_a_release_shares_its_use(world):
    world["old"].operations.share_use("session", 0, world.reading("old"))
    assert_marked_everywhere(world)
