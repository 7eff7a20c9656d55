"""`chaos` finds a lost update, shrinks it and draws it, and a seed is the same everywhere."""

import os
import random
import secrets
import subprocess
import sys
from pathlib import Path

import pytest

from crdtcache import ConfigError
from crdtcache.testing import Simulation, chaos
from crdtcache.testing.simulation.faults import FAULTS

pytestmark = pytest.mark.slow


class Shop:
    def __init__(self, cache):
        self.cache = cache

    def add(self, item):
        self.cache["<cart>"] = [*self.cache.get("<cart>", []), item]
        return self.cache.wait_replicated().ok

    def items(self):
        return set(self.cache.get("<cart>", []))


class RepairedShop(Shop):
    def add(self, item):
        self.cache["cart", item] = True
        return self.cache.wait_replicated().ok

    def items(self):
        return {key[1] for key in self.cache}


def no_item_is_lost(sim):
    calls = [sim.request("add", item, after=1) for item in range(12)]
    sim.settle()
    assert sim.call("items") >= {call.args[0] for call in calls if call.result}


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_failure_has_its_seed_few_steps_and_a_picture(tmp_path):
    with pytest.raises(AssertionError) as failure:
        chaos(Shop, 2, faults=["cut"])(no_item_is_lost)()
    summary, steps = failure.value.__notes__
    [picture] = tmp_path.glob("no_item_is_lost-*.svg")
    assert f"seeds=[{picture.stem.partition('-')[2]}] repeats this" in summary
    assert sorted(line.split()[3].partition("(")[0] for line in steps.splitlines()) == ["add", "add", "cut", "items"]
    assert "&lt;cart&gt;" in picture.read_text("utf-8")


@chaos(RepairedShop, seeds=5)
def test_the_repaired_cart_passes_and_gets_fixtures(sim, tmp_path):
    assert Path.cwd() == tmp_path
    no_item_is_lost(sim)


def test_state_that_outlives_a_run_is_named_as_the_cause():
    database = []

    @chaos(Shop, 1, faults=[])
    def test(sim):
        database.append(sim.call("add", len(database)))
        pytest.fail("always")

    with pytest.raises(pytest.fail.Exception) as failure:
        test()
    assert "ran differently the second time" in failure.value.__notes__[0]


def test_a_test_that_would_not_run_is_refused():
    async def test(sim):
        pass

    with pytest.raises(ConfigError, match="at least 1"):
        chaos(Shop, seeds=0)
    with pytest.raises(TypeError, match="def test"):
        chaos(Shop)(test)


def transcripts(order):
    def work(cache, item):
        with cache.lock("lock", ttl=5, timeout=2):
            cache.set(f"item:{item}", secrets.token_hex(2), ttl=60)
            ttl = cache.ttl(f"item:{item}")
        return cache.incr("count"), cache.fetch(f"item:{item // 2}"), ttl, random.random()

    production = {"one_copy_per_host": "process", "workers": 2, "path": "cache", "secret": "UYSXvRbEYBgbIbGoXAxWv9tUkH"}
    found = {}
    for seed, settings in list(enumerate([production, {"regions": ["eu", "us"], "ttl_jitter": 0.1}]))[::order]:
        with Simulation(lambda node: node, seed=seed, faults=FAULTS, maxsize=8, **settings) as sim:
            for item in range(20):
                sim.request(work, item, after=1)
            sim.settle()
        found[seed] = f"{sim.steps!r}\n{sim.picture()!a}\n".replace("), ", ")\n")
    return found[0] + found[1]


def test_a_seed_repeats_in_another_process_with_another_hash_seed_and_the_other_table():
    other = subprocess.run(
        [sys.executable, "-c", f"from {__name__} import transcripts; print(transcripts(-1), end='')"],
        cwd=Path(__file__).parents[3],
        env={**os.environ, "PYTHONHASHSEED": "77", "CRDTCACHE_PURE_PYTHON": "1"},
        capture_output=True,
        text=True,
        timeout=300,
        check=True,
    )
    assert "Fault(" in other.stdout
    assert other.stdout.splitlines() == transcripts(1).splitlines()


def test_a_node_imports_nothing_of_it():
    code = "import sys, crdtcache; crdtcache.Node(); sys.exit('crdtcache.testing' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], timeout=60, check=False).returncode == 0
