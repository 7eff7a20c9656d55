"""A test run has a cache of its own, in which time can move, whatever the environment names."""

import gc
import os
import subprocess
import sys

import pytest

from crdtcache import ConfigError, Node
from crdtcache.node import assembly_of
from tests.extras import needed
from tests.waiting import eventually

TRAVEL = """
def travel(cache):
    import freezegun
    with freezegun.freeze_time("2031-01-14") as frozen:
        assert cache.get("of the developer") is None
        cache.set("code", 1, 60)
        frozen.tick(59)
        assert cache.get("code") == 1
        frozen.tick(2)
        assert cache.get("code") is None
    cache.clear()
"""


@pytest.fixture
def run(tmp_path):
    """Runs Python beside a development server, whose cache must stay as it is."""
    with Node(listen="127.0.0.1:0", control=False) as server:
        server["of the developer"] = 1
        named = {"PEERS": server.status()["address"], "ONE_COPY_PER_HOST": "process", "PATH": str(tmp_path / "data")}

        def run(*arguments, **more):
            variables = {f"CRDTCACHE_{name}": text for name, text in (named | more).items()}
            options = {"env": os.environ | variables, "cwd": tmp_path, "timeout": 120, "check": False}
            done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, **options)  # noqa: PLW1510
            assert done.returncode == 0, done.stdout + done.stderr
            assert (dict(server), (tmp_path / "data").exists()) == ({"of the developer": 1}, False)
            return done.stdout + done.stderr

        yield run


def test_pytest_has_a_private_cache_from_the_first_import(tmp_path, run):
    (tmp_path / "conftest.py").write_text("from crdtcache import Node\ncache = Node.from_env().start()")
    (tmp_path / "test_it.py").write_text(f"{TRAVEL}\nfrom conftest import cache\ndef test_it(): travel(cache)")
    assert "1 passed" in run("-m", "pytest", "-q")


SHARING = """
import crdtcache

def test_it():
    assert crdtcache.connect(path=None, one_copy_per_host=False)["of the developer"] == 1
"""


@pytest.mark.parametrize(("setting", "variables"), [("crdtcache_private = false", {}), ("", {"PRIVATE": "0"})])
def test_a_run_of_pytest_can_ask_for_the_shared_cache(tmp_path, run, setting, variables):
    (tmp_path / "pytest.ini").write_text(f"[pytest]\n{setting}")
    (tmp_path / "test_it.py").write_text(SHARING)
    assert "1 passed" in run("-m", "pytest", "-q", **variables)


def test_unittest_has_a_private_cache(tmp_path, run):
    (tmp_path / "test_it.py").write_text(
        f"{TRAVEL}\nimport crdtcache, unittest\ncache = crdtcache.connect()\n"
        "class It(unittest.TestCase):\n    def test_it(self): travel(cache)"
    )
    assert "Ran 1 test" in run("-m", "unittest")


def test_outside_of_tests_the_variable_cannot_cut_production_off():
    url = "crdtcache://127.0.0.1:1/shop?preset=production"
    variables = {"CRDTCACHE_URL": url, "CRDTCACHE_PRIVATE": "1", "PATH": os.environ["PATH"]}
    command = [sys.executable, "-c", "import crdtcache; crdtcache.connect()"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60, check=False)
    assert "ConfigError: CRDTCACHE_PRIVATE is set beside preset=production" in done.stderr


EACH_TEST = """
import freezegun, pytest
from crdtcache import Node

cache = Node.from_env().start()
with_port = Node(listen="127.0.0.1:0", control=False).start()
with_port["kept"] = 1
database = {}

@cache.cached(ttl="1h")
def name_of(user_id):
    return database[user_id]

@pytest.mark.parametrize(("name", "year"), [("Ada", "2031"), ("Bob", "2020"), ("Eve", "2020")])
def test_it(name, year):
    with freezegun.freeze_time(f"{year}-01-14"):
        assert (len(cache), with_port.peek("kept"), cache.incr("visits")) == (0, 1, 1)
        database[1] = name
        assert name_of(1) == name
        database[1] = "changed"
        assert name_of(1) == name
"""


def test_one_more_line_empties_the_cache_before_each_test(tmp_path, run):
    (tmp_path / "pytest.ini").write_text("[pytest]\nusefixtures = empty_cache")
    (tmp_path / "test_it.py").write_text(EACH_TEST)
    assert "3 passed" in run("-m", "pytest", "-q")


def test_only_a_private_cache_is_emptied(request, monkeypatch):
    monkeypatch.delenv("CRDTCACHE_PRIVATE", raising=False)
    with pytest.raises(pytest.fail.Exception, match="crdtcache_private = false"):
        request.getfixturevalue("empty_cache")


def test_each_flask_app_has_a_private_node_that_ends_with_it(monkeypatch):
    flask, caching = needed("flask"), needed("flask_caching")
    monkeypatch.setenv("CRDTCACHE_PRIVATE", "1")

    def run_test(name):
        app = flask.Flask("shop")
        config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache"}
        one, other = (caching.Cache(app, config=config) for _ in range(2))
        with app.app_context():
            assert one.get("user") is None
            one.set("user", name)
            assert other.get("user") == name
            return one.cache.node

    nodes = [run_test("Ada"), run_test("Bob")]
    gc.collect()
    eventually(lambda: not any(node.running for node in nodes))


def test_the_runner_of_django_ignores_variables_and_locations(tmp_path, run):
    needed("django")
    (tmp_path / "settings.py").write_text(
        "import os\nSECRET_KEY = 'x' * 50\nours = {'BACKEND': 'crdtcache.contrib.django.CrdtCache'}\n"
        "CACHES = {'default': ours, 'other': {**ours, 'LOCATION': 'crdtcache://' + os.environ['CRDTCACHE_PEERS']}}"
    )
    (tmp_path / "test_it.py").write_text(
        f"{TRAVEL}\nfrom django.core.cache import caches\nfrom django.test import SimpleTestCase\n"
        "class It(SimpleTestCase):\n    def test_it(self): travel(caches['default']), travel(caches['other'])"
    )
    said = run("-m", "django", "test", "--settings=settings")
    assert ("Ran 1 test" in said, "crdtcache" in said) == (True, False)


def test_it_overrides_arguments_but_keeps_other_settings_and_leaves_the_constructor_alone(monkeypatch):
    for name, text in {"PRIVATE": "true", "TTL": "60", "OVERFLOW": "redis://127.0.0.1:1"}.items():
        monkeypatch.setenv(f"CRDTCACHE_{name}", text)
    settings = assembly_of(Node.from_env(peers=["127.0.0.1:1"], follow=True)).settings
    assert (bool(settings.peers), settings.follow, settings.overflow, bool(settings.ttl)) == (False, False, None, True)
    assert assembly_of(Node(["127.0.0.1:1"])).settings.peers
    monkeypatch.setenv("CRDTCACHE_PRIVATE", "0")
    assert assembly_of(Node.from_url("crdtcache://127.0.0.1:1")).settings.peers
    monkeypatch.setenv("CRDTCACHE_PRIVATE", "ture")
    with pytest.raises(ConfigError, match="CRDTCACHE_PRIVATE='ture'"):
        Node.from_env()
