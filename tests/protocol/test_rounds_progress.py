"""F12: key GC goes on behind a slow link, and waits for a member that is slow to list its values."""

import random
from dataclasses import replace

import pytest

from crdtcache.core.full_cache.evicted_keys import Rounds
from crdtcache.testing import Simulation, sleep
from tests.protocol.test_rounds import FLAGS, TUNING, Cluster


def rounds_of(world, name):
    return world[name]._components.rounds


def fill_until_a_round_begins(world):
    while not rounds_of(world, "a").is_running:
        world.pages += 1
        world.put("a", f"page:{world.pages}", "x")
        if not rounds_of(world, "a").is_running:
            world.carry()
        for key in FLAGS:
            world["b"].table.promote(key)
        world.step(1)


def test_a_round_waits_for_a_member_that_lists_for_longer_than_any_timeout(monkeypatch):
    world = Cluster("ab")
    world.write("b", FLAGS, "b")
    rounds_of(world, "b").may_begin = False
    monkeypatch.setattr(rounds_of(world, "b"), "_choose_names", lambda *_: False)
    fill_until_a_round_begins(world)
    version = rounds_of(world, "a")._round.version
    world.run(6 * TUNING.session_idle_ms)
    assert world["a"].report.stats()["rounds"] == 0
    monkeypatch.undo()
    world.run(300)
    assert [(world[name].report.stats()["rounds"], rounds_of(world, name)._latest) for name in "ab"] == [
        (1, version)
    ] * 2
    assert world.values("b", FLAGS) == 10


def test_an_answer_that_lacks_a_batch_lets_no_key_be_forgotten(monkeypatch):
    """A batch may expire in a backlog, or be replaced there by one of a later round."""
    world = Cluster("ab", tuning=replace(TUNING, inline_bytes=32))
    world.write("b", FLAGS, "b")
    rounds_of(world, "b").may_begin = False
    reader = rounds_of(world, "a")
    lost = [(b"crdtcache names", world["b"].origin, number) for number in (0, 1)]
    monkeypatch.setattr(reader, "_content", lambda key: b"" if key in lost else Rounds._content(reader, key))
    fill_until_a_round_begins(world)
    world.run(300)
    assert world["b"].report.stats()["rounds"] == 1
    assert world.known("a", FLAGS) == 10


@pytest.mark.slow
@pytest.mark.parametrize(("size", "each_second"), [(1_000, 100), pytest.param(120, 250, marks=pytest.mark.long)])
def test_a_region_behind_a_slow_link_keeps_its_limit_and_the_values_in_use(size, each_second):
    limit = 500_000
    rng = random.Random(1)

    def work(cache):
        cache.set_many({f"page:{rng.random()}": rng.randbytes(size) for _ in range(each_second // 10)})
        cache.touch("renewed", ttl="1h")
        return cache.get("renewed")

    with Simulation(lambda cache: cache, 2, regions=("eu", "us"), max_bytes=limit, maxsize=None) as sim:
        sim.call(lambda cache: cache.set_many({"renewed": "in eu", "read": "in us"}, ttl="1h"), at="eu")
        sleep(1)
        sim.fault("throttle", "eu", 50, by=30_000)
        for _ in range(10 * 50):
            assert sim.call(work, at="eu") == "in eu"
            assert sim.call(lambda cache: cache.get("read"), at="us") == "in us"
            sleep(0.1)
        stats = sim.call(lambda cache: cache.stats(), at="us")
        assert stats["rounds"] > 0
        assert stats["bytes"] < 1.25 * limit
        assert sim.call(lambda cache: cache.fetch("renewed", timeout=20), at="us") == "in eu"
