"""A release passes a shared use on like a touch, although it does not count it."""

from __future__ import annotations

from sim.engine.manual import World


def test_a_shared_use_passes_through_a_release(each_release, request):
    world = World("ac")
    world.add("old", released=request.node.callspec.params["each_release"])
    world.link("a", "old")
    world.link("old", "c")
    world.run(200)
    world.put("a", "session", "Ada", 600_000)
    world.run(2_000, 50)
    entry = world.held("a", "session")
    assert not world["c"].table.is_used("session")
    world["a"].operations.share_use("session", 0, world.reading("a"))
    world.run(2_000, 50)
    assert [world.held(name, "session") for name in world.nodes] == [entry] * 3
    assert world["c"].table.is_used("session")
