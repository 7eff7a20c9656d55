"""The forms in which people write a service all run in a simulation."""

import asyncio
import importlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from crdtcache import ConfigError, Node
from crdtcache.testing import Simulation, chaos, sleep
from tests.extras import needed

SERVICES = Path(__file__).with_name("services")


@pytest.fixture(autouse=True)
def database(monkeypatch):
    monkeypatch.syspath_prepend(SERVICES)
    monkeypatch.setenv("CRDTCACHE_PRIVATE", "1")
    yield importlib.import_module("fake_database")
    for name in ("fake_database", "profiles"):
        sys.modules.pop(name, None)


def test_each_process_has_its_own_global_node_and_classes(database):
    def is_named(profiles, name):
        return profiles.load_profile(7) == profiles.Profile(name)

    database.names[7] = "Ada"
    with Simulation("profiles") as sim:
        assert len({sim.call(lambda profiles: profiles.cache.name, at=host) for host in sim.hosts}) == 3
        for host in sim.hosts:
            assert sim.call(is_named, "Ada", at=host)
            sleep("10ms")
        assert database.queries == [7]
        sim.fault("cut", "node-3", "2s")
        sim.call("rename", 7, "Grace")
        sleep(1)
        assert sim.call(is_named, "Ada", at="node-3")
        sim.settle()
        assert sim.call(is_named, "Grace", at="node-3")
        database.names[7] = "Joan"
        sim.call("load_profile.invalidate", 7)
        assert sim.call(is_named, "Joan")
    assert "profiles" not in sys.modules


def test_the_tests_own_copy_of_the_module_stands_for_that_of_each_worker_and_is_kept():
    profiles = importlib.import_module("profiles")
    with profiles.cache:
        node = profiles.cache
        with Simulation(profiles, 2) as sim:
            profiles.rename(7, "Ada")
            assert sim.call("load_profile", 7).name == "Ada"
            sim.call(lambda _: profiles.rename(7, "Grace"))
            assert sim.call("load_profile", 7).name == "Grace"
            assert sim.call(lambda _: profiles.cache.name, at="node-2").startswith("node-2")
            with pytest.raises(ConfigError, match=r"pass that to sim\.call"):
                profiles.rename(7, "Joan")
        with Simulation(profiles, 1) as sim, pytest.raises(ConfigError, match="made outside the simulation"):
            sim.call(lambda _: node.delete("a"))
        with Simulation(profiles, 1) as sim, pytest.raises(ConfigError, match="name of its function as a string"):
            sim.call(profiles.load_profile, 7)
        assert sys.modules["profiles"] is profiles
        assert profiles.cache is node
        assert node.running


def test_a_node_that_two_processes_share_is_refused():
    nodes = []
    with Simulation(nodes.append, 2) as sim:
        [first] = [node for node in nodes if node.name.startswith("node-1")]
        with pytest.raises(ConfigError, match=r"made by node-1.*modules="):
            sim.call(lambda _: first.set("a", 1), at="node-2")


def test_a_node_without_peers_stays_local():
    with Simulation(lambda _: Node().start(), 2) as sim:
        sim.call("set", "a", 1)
        sim.settle()
        assert [sim.call("get", "a", at=host) for host in sim.hosts] == [1, None]


def test_async_handlers_share_the_loop_of_their_process():
    async def add(cache, item):
        async with cache.lock("lock", ttl=30):
            cart = await cache.afetch("cart", [])
            await asyncio.sleep(1)
            await cache.aset("cart", [*cart, item])
        return asyncio.get_running_loop()

    with Simulation(lambda node: node, 2) as sim:
        began = sim.now
        calls = [sim.request(add, item, at=sim.hosts[item % 2]) for item in range(4)]
        sim.settle()
        assert sorted(sim.call("get", "cart")) == [0, 1, 2, 3]
        assert sim.now - began > 4
        assert len({call.result for call in calls}) == 2
        sim.request(add, 5)  # which is still open at the end
        sleep(0.5)


def test_each_process_has_its_own_connections_of_an_async_engine(tmp_path):
    needed("aiosqlite")
    engine = needed("sqlalchemy.ext.asyncio").create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db")

    async def query(_):
        async with engine.connect() as connection:
            return (await connection.exec_driver_sql("SELECT 7")).scalar()

    with Simulation(lambda node: node, 2) as sim:
        assert sim.call(query, at="node-1") == 7
        sim.fault("crash", "node-1", 1)
        assert sim.call(query, at="node-2") == 7


def test_a_request_that_never_ends_shows_where_it_waits():
    def for_ever(_):
        sleep("1h")

    with Simulation(lambda node: node, 1) as sim, pytest.raises(AssertionError, match=r"(?s)still runs.*in for_ever"):
        sim.call(for_ever)


def test_threads_wait_for_the_mutex_of_dogpile(database):
    make_region = needed("dogpile.cache").make_region
    importlib.import_module("crdtcache.contrib.dogpile")
    database.names[7] = "Ada"
    with Simulation(lambda node: make_region().configure("crdtcache", arguments={"node": node}), 1) as sim:
        calls = [sim.request("get_or_create", "name", lambda: database.name_of(7)) for _ in range(3)]
        sim.settle()
    assert [call.result for call in calls] == ["Ada"] * 3
    assert database.queries == [7]


def test_fastapi_with_its_lifespan():
    async def add(web, item):
        return (await web.post(f"/cart/{item}")).status_code

    with Simulation("api_of_carts:app", 2, one_copy_per_host="process") as sim:
        assert sim.call(add, 1) == 200
        sim.fault("deploy", "all", "1s")
        sim.settle()
        sim.request(add, 2, at="node-1")
        sleep("5ms")
        sim.request(add, 3, at="node-2")
        sim.settle()
        assert sim.call(lambda web: web.get("/cart").json()) == [1, 3]


def test_flask_from_a_factory_raises_the_exception_of_a_view():
    with Simulation("flask_of_shares:create_app()", 1) as sim:
        assert sim.call(lambda web: web.get("/share/3").json()) == {"each": 4}
        assert sim.call(lambda web: web.get("/other").status_code) == 404
        with pytest.raises(ConfigError, match="for a URL"):
            sim.call("/share/3")
        sim.request(lambda web: web.get("/share/0"))
        with pytest.raises(ZeroDivisionError):
            sim.settle()


def test_handlers_and_apps_run_on_trio():
    async def add(cache, item):
        await trio.sleep(1)
        await cache.aset(item, True)

    with Simulation(lambda node: node, 1) as sim, pytest.raises(RuntimeError, match='backend="trio"'):
        sim.call(add, 1)
    with Simulation(lambda node: node, 2, backend="trio") as sim:
        sim.call(add, 1)
        sim.settle()
        assert sim.call("get", 1, at="node-2")
        sim.request(add, 2)  # which is still open at the end
        sleep(0.5)
    with Simulation("api_of_carts:app", 2, backend="trio") as sim:
        sim.fault("deploy", "all", "1s")
        sim.settle()
        assert sim.call(lambda web: web.get("/cart").json()) == []


@pytest.mark.quick
@chaos("api_of_carts:app", 2, seeds=1, faults=["delay"])
def test_each_host_runs_the_def_endpoints_of_fastapi_in_its_own_threads(sim):
    sim.call(lambda web: web.post("/cart/1"))
    sleep(0.05)
    calls = [sim.request(lambda web: web.get("/cart").json(), at=host, after=0.1) for host in sim.hosts * 2]
    sim.settle()
    assert [str(call) for call in calls] == ["GET /cart 200 -> [1]"] * 4


def test_a_factory_is_not_taken_for_an_app():
    with pytest.raises(TypeError, match="for a factory"), Simulation("flask_of_shares:create_app", 1):
        pass


def output_of(*arguments, folder=SERVICES):
    done = subprocess.run(
        [sys.executable, "-m", *arguments],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(SERVICES)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=600,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    assert "Traceback" not in done.stdout
    return done.stdout


@pytest.mark.quick
def test_a_chaos_test_of_django():
    assert "POST 200" in output_of("django", "test", "site_of_carts.tests.Faults", "--settings=site_of_carts.settings")


def test_a_django_site_under_its_own_runner():
    assert "Ran 5 tests" in output_of("django", "test", "site_of_carts", "--settings=site_of_carts.settings")


@pytest.mark.long
@pytest.mark.slow
def test_django_with_drf_and_transactions(tmp_path):
    needed("rest_framework")
    arguments = ("django", "test", "drf_of_prices", "--settings=drf_of_prices.settings")
    assert "Ran 4 tests" in output_of(*arguments, folder=tmp_path)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("service", ["api_of_prices", "flask_of_prices"])
def test_a_service_with_sqlalchemy_and_a_test_database(service, tmp_path):
    needed("sqlmodel")
    needed("sentry_sdk")
    assert "Ran 3 tests" in output_of("unittest", f"{service}.tests", folder=tmp_path)
    assert not (tmp_path / "development.db").exists()
