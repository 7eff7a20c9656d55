"""The few writes of a follower's request share a frame, in which each has a delta of its own."""

import pytest

from crdtcache.core.wire.frames import decode
from crdtcache.core.wire.messages import Delta
from tests.protocol.following import cluster


@pytest.fixture
def world():
    return cluster("abc")


@pytest.fixture
def worker(world):
    worker = world.follower("a")
    worker.put("first", 0)
    worker.exchange()
    world.carry()
    return worker


def deltas_for(world, name):
    """The deltas in the next frame from `a` to this node."""
    world.pump("a", name)
    _, messages, _ = decode(world.pipes["a", name].frames[-1], world[name].profile.limits)
    return [message for message in messages if isinstance(message, Delta)]


def test_they_are_encoded_once_and_only_the_last_asks_for_an_ack(world, worker):
    worker.put("x", 1)
    worker.put("y", 2)
    version, _ = worker.follower.delete("first", worker.now)
    worker.send()
    world["a"].acks.ask(world.reading("a"), version.origin)
    before = world["a"].report.stats()["slices_made"]
    for name in "bc":
        parts = deltas_for(world, name)
        assert [(part.items.keys, part.ack) for part in parts] == [(["x"], False), (["y"], False), (["first"], True)]
        assert [part.lo for part in parts[1:]] == [part.hi for part in parts[:-1]]
    assert world["a"].report.stats()["slices_made"] == before + 3
    world.carry()
    assert [[world.get(name, key) for key in ("x", "y", "first")] for name in "bc"] == [[1, 2, None]] * 2
    assert len(world["a"].acks.acknowledged(version, asked=True)) == 2
    assert world["b"].report.stats()["pulls"] == 0
    world.check()


@pytest.mark.parametrize(("keys", "sent"), [("vwxyz", "vwxyz"), ("xyx", "xy")], ids=["many", "overwritten"])
def test_other_writes_share_one_delta(world, worker, keys, sent):
    for key in keys:
        worker.put(key, key)
        worker.send()
    assert [part.items.keys for part in deltas_for(world, "b")] == [[*sent]]


def test_they_do_not_overfill_a_frame(world, worker):
    tuning = world["a"].tuning
    for key in "wxyz":
        worker.put(key, bytes(tuning.inline_bytes))
    worker.send()
    world.pump("a", "b")
    assert len(world.pipes["a", "b"].frames[-1]) <= tuning.frame_bytes
    world.carry()
    assert [world.get("b", key) for key in "wxyz"] == [bytes(tuning.inline_bytes)] * 4
