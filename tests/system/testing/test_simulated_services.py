"""The forms in which people write a service all run in a simulation."""

import asyncio
import importlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from crdtcache import ConfigError, Node
from crdtcache.testing import Simulation, sleep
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


def test_the_tests_own_copy_of_the_module_is_refused_and_kept():
    profiles = importlib.import_module("profiles")
    with profiles.cache:
        with Simulation(profiles, 1) as sim, pytest.raises(ConfigError, match="made outside the simulation"):
            sim.call(lambda _: profiles.rename(7, "Ada"))
        with Simulation(profiles, 1) as sim, pytest.raises(ConfigError, match="name of its function as a string"):
            sim.call(profiles.load_profile, 7)
        assert sys.modules["profiles"] is profiles
        assert profiles.cache.running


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
    needed("fastapi")
    needed("httpx")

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
    needed("httpx")
    with Simulation("flask_of_shares:create_app()", 1) as sim:
        assert sim.call(lambda web: web.get("/share/3").json()) == {"each": 4}
        assert sim.call(lambda web: web.get("/other").status_code) == 404
        with pytest.raises(ConfigError, match="for a URL"):
            sim.call("/share/3")
        sim.request(lambda web: web.get("/share/0"))
        with pytest.raises(ZeroDivisionError):
            sim.settle()


def test_a_factory_is_not_taken_for_an_app():
    needed("httpx")
    with pytest.raises(TypeError, match="for a factory"), Simulation("flask_of_shares:create_app", 1):
        pass


def test_a_django_site_under_its_own_runner():
    needed("httpx")
    done = subprocess.run(
        [sys.executable, "-m", "django", "test", "site_of_carts"],
        cwd=SERVICES,
        env={**os.environ, "DJANGO_SETTINGS_MODULE": "site_of_carts.settings"},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert "Ran 4 tests" in done.stderr
    assert "Traceback" not in done.stderr
