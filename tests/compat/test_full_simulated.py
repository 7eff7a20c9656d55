"""New replicas replace the partial members of a full cluster of 0.2.0, in virtual time. No lookup asks a peer."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.protocol.test_rounds import FLAGS, TUNING, Cluster


class Redialling(Cluster):
    """A node of the release closes its links whenever it takes a new origin."""

    def tick(self):
        self.link_all()
        super().tick()


@pytest.mark.parametrize("surge", [True, False], ids=["start, then stop", "stop, then start"])
def test_each_new_replica_has_the_hot_values_before_its_first_read(surge):
    world = Redialling("", tuning=replace(TUNING, log_records=2_000))
    for name in "pqr":
        world.add(name, released=True)
    while not all(node.partial for node in world.nodes.values()):
        world.stream("pqr", 100)
    world.stream("pqr", 100)
    world.write("p", FLAGS, "pqr")
    world.stream("pqr", 200)
    assert [world.values(name, FLAGS) for name in "pqr"] == [10] * 3
    for old, new in ("pa", "qb", "rc"):
        if not surge:
            world.end(old)
        writers = "".join(world.nodes)
        world.add(new, seeded=True)
        for _ in range(15):
            world.tick()
        world.stream(writers, 4)
        assert world.values(new, FLAGS) == 10
        world.hot[new] = FLAGS
        if surge:
            world.end(old)
        world.stream("".join(world.nodes), 100)
    world.heal()
    assert [world.values(name, FLAGS) for name in "abc"] == [10] * 3
