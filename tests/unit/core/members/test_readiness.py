"""R1 to R4 on replicas that are driven by hand."""

from __future__ import annotations

import pytest

from crdtcache.core.members.connection import JoinStage
from crdtcache.core.members.redial import IN_VAIN_MS
from sim.engine.manual import World


def test_a_joiner_waits_for_later_writes_only_for_half_a_minute(monkeypatch):
    world = World("ab")
    joining = world["b"].joining
    monkeypatch.setattr(joining, "_has_all", lambda *_: False)  # as under steady writes
    joining.begin()
    world["b"].links.learn_seeds(["a:2738"], world.reading("b"))
    world.link("b", "a")
    world.run(IN_VAIN_MS - 1_000, 100)
    assert not joining.ready
    world.run(2_000, 100)
    assert joining.ready


@pytest.mark.parametrize(("former", "stage"), [(None, JoinStage.REFUSED), ("killed", JoinStage.READY)])
def test_a_refusal_stops_a_new_replica_but_not_the_successor_of_a_member(former, stage):
    world = World("a")
    replica, reading = world["a"], world.reading("a")
    replica.joining.begin_again(former)
    replica.links.learn_seeds(["other:2738"], reading)
    replica.links.directory.book.refused("other:2738", reading.mono_ns, foreign=True)
    world.run(200)
    assert replica.joining.stage is stage
