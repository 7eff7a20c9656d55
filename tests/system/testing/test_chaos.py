"""`chaos` finds a lost update, shrinks it and draws it, and a seed is the same everywhere."""

import os
import random
import secrets
import subprocess
import sys
from pathlib import Path
from unittest import mock  # noqa: TID253 - how its decorator works with `chaos` is the subject

import pytest

from crdtcache import ConfigError, Node
from crdtcache.testing import Simulation, chaos, sleep
from crdtcache.testing.simulation.faults import FAULTS
from tests.system.testing import classic_bugs

pytestmark = pytest.mark.slow


class Shop:
    def __init__(self, cache):
        self.cache = cache

    def add(self, item):
        self.cache["<cart>"] = [*self.cache.get("<cart>", []), item]
        return self.cache.wait_replicated().ok

    async def aadd(self, item):
        await self.cache.aset("<cart>", [*self.cache.get("<cart>", []), item])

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


@pytest.mark.long
@chaos(RepairedShop, seeds=5)
def test_the_repaired_cart_passes_and_gets_fixtures(sim, tmp_path):
    assert Path.cwd() == tmp_path
    no_item_is_lost(sim)


@pytest.mark.parametrize("bug", classic_bugs.BUGS)
@pytest.mark.sampled
def test_the_defaults_find_a_classic_bug_and_pass_its_correction(bug):
    test = classic_bugs.BUGS[bug]
    seed = next(classic_bugs.failing_seeds(bug, test, 20))
    chaos(classic_bugs.Shop, seeds=[seed])(test)()


@pytest.mark.long
@pytest.mark.parametrize("handler", ["add", "aadd"])
def test_a_stall_is_a_step_that_shrinking_keeps(handler):
    @chaos(Shop, 1, faults=["pause"])
    def test(sim):
        for item in range(8):
            sim.request(handler, item, after=0.2)
        sim.settle()
        assert all(step.args[0] in sim.call("items") for step in list(sim.steps) if hasattr(step, "args"))

    with pytest.raises(AssertionError) as failure:
        test()
    steps = failure.value.__notes__[1]
    assert steps.count("stall of a request before a write to the cache") == 1
    assert steps.count("add(") == 2


@pytest.mark.long
def test_faults_meet_a_test_that_makes_only_calls(capsys):
    def test(sim):
        added = {item for item in range(12) if sim.call("add", item)}
        sim.settle()
        assert sim.call("items") >= added, "lost"

    with pytest.raises(AssertionError, match="lost"):
        chaos(Shop, faults=["cut"])(test)()
    chaos(RepairedShop, seeds=3, faults=["crash"])(test)()
    report = capsys.readouterr().err
    assert all(f"requests on node-{number}: answered (" in report for number in (1, 2, 3))
    assert "faults during requests: crash (" in report


def test_a_fault_meets_requests_that_all_come_at_once(capsys):
    chaos(RepairedShop, 2, seeds=1, faults=["cut"])(lambda sim: sim.request("add", 1))()
    assert "faults during requests: cut (1)" in capsys.readouterr().err


def test_a_test_fails_if_no_fault_meets_a_request():
    def test(sim):
        sleep(3)
        sim.settle()
        sim.request("add", 1)

    with pytest.raises(AssertionError, match="no fault has met a request"):
        chaos(Shop, 2, seeds=1)(test)()
    chaos(Shop, 2, seeds=1, faults=[])(test)()


@pytest.mark.parametrize("settings", [{}, {"one_copy_per_host": "process"}])
def test_a_test_fails_if_no_request_reaches_a_simulated_node(settings):
    def test(sim):
        sim.request("update", {"a": 1})

    with pytest.raises(AssertionError, match="no request has reached a simulated node"):
        chaos(lambda _: {}, 2, seeds=1, faults=["delay"], **settings)(test)()
    chaos(lambda node: node, 2, seeds=1, faults=["delay"], **settings)(test)()


def test_a_test_warns_if_only_its_final_check_succeeds(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).with_name("services"))

    @chaos("api_of_carts:app", 2, seeds=1, faults=["delay"])
    def test(sim):
        sim.request(lambda web: web.post("/basket/1"))
        sim.settle()
        sim.call(lambda web: web.get("/cart"))

    with pytest.warns(UserWarning, match=r"(?s)no request has succeeded.*POST 404 \(1\)"):
        test()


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


@pytest.mark.long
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


def survivors_of_hits_in_shared_memory():
    keys = [f"item:{number}" for number in range(16)]
    with Simulation(
        lambda node: node, 1, workers=2, one_copy_per_host="process", maxsize=16, shared_memory=True
    ) as sim:
        sim.call("set_many", dict.fromkeys(keys, 1), worker=0)
        for _ in range(3):
            sim.call(lambda node: list(map(node.get, keys)), worker=1)
            sleep(1.5)
        sim.call("set_many", dict.fromkeys(range(8), 1), worker=0)
        sleep(1.5)
        return sorted(sim.call("get_many", keys, worker=1))


def test_the_hash_seed_does_not_choose_what_a_full_cache_evicts():
    code = f"import {__name__} as tests; print(tests.survivors_of_hits_in_shared_memory())"
    variables = {**os.environ, "PYTHONHASHSEED": "77"}
    root = Path(__file__).parents[3]
    other = subprocess.check_output([sys.executable, "-c", code], cwd=root, env=variables, text=True, timeout=300)
    assert other == f"{survivors_of_hits_in_shared_memory()}\n"


def test_a_node_imports_nothing_of_it():
    code = "import sys, crdtcache; crdtcache.Node(); sys.exit('crdtcache.testing' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], timeout=60, check=False).returncode == 0


@mock.patch.object(Shop, "items", return_value="outer")
@chaos(Shop, 1, seeds=1, faults=[])
def test_the_simulation_may_follow_the_mock_of_an_outer_patch(items, sim, tmp_path):
    sim.call("add", tmp_path.name)
    assert sim.call("items") == items.return_value


@chaos(Shop, 1, seeds=1, faults=[])
@mock.patch.object(Shop, "items", return_value="inner")
def test_the_simulation_may_follow_the_mock_of_an_inner_patch(items, sim, tmp_path):
    sim.call("add", tmp_path.name)
    assert sim.call("items") == items.return_value


@chaos(Shop, 1, seeds=1, faults=[])
@mock.patch.object(Shop, "items", return_value="later")
def test_the_simulation_may_precede_a_mock(sim, items, tmp_path):
    sim.call("add", tmp_path.name)
    assert sim.call("items") == items.return_value


def test_a_failure_before_any_step_leaves_no_picture(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    table = tmp_path / "table"

    @chaos(Shop, 1, seeds=2, faults=[])
    def forgets_to_reset(sim):
        table.mkdir()
        sim.call("add", 1)

    with pytest.raises(FileExistsError, match="Seed 1 failed before any request"):
        forgets_to_reset()
    assert list(tmp_path.iterdir()) == [table]


def database_of(_cache):
    Node.from_env()  # which searches all variables
    return os.getenv("SHOP_DATABASE", "development")


def test_a_variable_that_is_set_after_the_service_has_read_it_is_refused(monkeypatch):
    used = []

    @chaos(database_of, 2)
    def test(sim):
        monkeypatch.setenv("SHOP_DATABASE", "test")
        sim.request(used.append, after=5)

    with pytest.raises(ConfigError, match=r"SHOP_DATABASE.*in a fixture"):
        test()
    assert not used


def test_a_variable_may_be_set_for_the_requests(monkeypatch):
    monkeypatch.setenv("SHOP_SALE", "no")
    with Simulation(database_of, 1, one_copy_per_host="process") as sim:
        monkeypatch.setenv("SHOP_SALE", "yes")
        assert sim.call(lambda _: os.environ["SHOP_SALE"]) == "yes"


def test_a_variable_may_be_set_for_a_deploy(monkeypatch):
    with Simulation(database_of, 1) as sim:
        monkeypatch.setenv("SHOP_DATABASE", "new")
        sim.fault("deploy", "all", 1)
        sim.settle()
        assert sim.call(lambda database: database) == "new"
