"""The work and the world: analysis of real modules, Zipf's law, the pools of the script, delays, the schedule."""

import random
from collections import Counter

import pytest

from crdtcache.demo.scenario import SHARES, Geography
from crdtcache.demo.traffic import BOTH, FAR, FOUGHT, NEAR, Zipf, plan_writes
from crdtcache.demo.workload import analyse, standard_modules
from crdtcache.errors import ConfigError


@pytest.mark.thorough
def test_the_modules_of_this_interpreter_are_found_and_can_be_analysed():
    modules = standard_modules()
    assert len(modules) > 100
    assert {"queue", "json.decoder", "asyncio.locks"} <= set(modules)
    assert not any(name.startswith(("test.", "site-packages", "idlelib")) for name in modules)
    result = analyse(modules["queue"])
    assert result["took_us"] > 0
    assert result["syntax"]["ClassDef"] >= 4


def test_an_interpreter_without_sources_is_refused_with_the_number(tmp_path, monkeypatch):
    monkeypatch.setattr("sysconfig.get_path", lambda _: tmp_path)
    (tmp_path / "lonely.py").write_text("x = 1\n" * 1_000)
    with pytest.raises(ConfigError, match="1 modules of the standard library"):
        standard_modules()


def test_zipf_draws_the_first_ranks_most_and_ranks_alike_everywhere():
    names = [f"module{n}" for n in range(200)]
    zipf, other = Zipf(names, seed=1), Zipf(names[::-1], seed=1)
    assert zipf.ranked == other.ranked != Zipf(names, seed=2).ranked
    rng = random.Random(5)
    counts = Counter(zipf.draw(rng) for _ in range(20_000))
    share = [counts[name] / 20_000 for name in zipf.ranked]
    weight = sum(1 / rank**1.1 for rank in range(1, 201))
    for rank in (1, 2, 5, 20):
        assert share[rank - 1] == pytest.approx(1 / rank**1.1 / weight, rel=0.2)
    assert sum(share) == pytest.approx(1)


def test_the_two_sides_of_the_cut_write_the_same_keys_and_delete_different_ones():
    near, far = (plan_writes(cut_off=side, rng=random.Random(1)) for side in (True, False))
    written = [{key for what, key in steps if what == "set"} for steps in (near, far)]
    deleted = [{key for what, key in steps if what == "delete"} for steps in (near, far)]
    assert set(BOTH) <= written[0] & written[1]
    assert set(NEAR) <= deleted[0]
    assert not set(NEAR) & (written[0] | written[1] | deleted[1])
    assert set(FAR) <= deleted[1]
    assert not set(FAR) & (written[0] | written[1] | deleted[0])
    assert (deleted[0] & written[1]) | (deleted[1] & written[0]) == set(FOUGHT)
    assert deleted[0] & written[1]
    assert deleted[1] & written[0]


def test_delays_are_directed_and_repeatable():
    world = Geography(("eu", "us", "sa"), 1, seed=7)
    assert world.one_way_ms("eu", "us") == 40
    assert world.one_way_ms("us", "eu") == 44
    assert world.one_way_ms("eu", "eu") == 0
    assert 20 <= world.one_way_ms("eu", "sa") <= 110
    assert world.one_way_ms("eu", "sa") == Geography(("sa", "eu"), 2, seed=7).one_way_ms("eu", "sa")


def test_the_world_names_its_services_and_who_is_hit():
    world = Geography(("eu", "us", "ap"), 2, 0)
    assert list(world.services) == ["eu-1", "eu-2", "us-1", "us-2", "ap-1", "ap-2"]
    assert (world.cut_region, world.victim) == ("ap", "us-2")


@pytest.mark.parametrize(
    ("regions", "nodes", "message"),
    [
        (("eu",), 2, "1 region: at least 2"),
        (("eu", "eu"), 2, "each name once"),
        (("eu", ""), 2, "region ''"),
        (("eu", "US"), 2, "region 'US'"),
        (("eu", "u-s"), 2, "region 'u-s'"),
        (("eu", "us"), 0, "0 services per region: at least 1"),
        (("eu", "us"), 13, "2 regions x 13 services are 26 processes: at most 24"),
    ],
)
def test_a_world_that_cannot_be_is_refused(regions, nodes, message):
    with pytest.raises(ConfigError, match=message):
        Geography(regions, nodes, 0)


def test_the_phases_share_all_of_the_time():
    assert sum(SHARES.values()) == pytest.approx(1)
