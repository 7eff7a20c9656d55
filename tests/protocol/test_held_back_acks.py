"""An ack that has waited for the followers claims no more than its replica accounts for when it is sent."""

import pytest

from sim.engine.manual import World


@pytest.mark.parametrize("has_begun_anew", [False, True])
def test_it_names_no_write_that_a_new_origin_does_not_account_for(has_begun_anew):
    world = World("ab")
    world.link_all()
    world.run(100)
    writer = world["a"].origin
    acks = world["b"].acks
    acks.set_followed(followed=True)
    world.put("a", "k", "v")
    world["a"].acks.ask(world.reading("a"))
    world.run(20)
    owed = acks.owed.pop(writer)
    if has_begun_anew:
        world["b"].map.context.clear()
    acks.confirm(owed)
    world.carry()
    assert world["a"].acks._acks[writer][world["b"].origin] == (0 if has_begun_anew else owed.upto)
