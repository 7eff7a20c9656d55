"""Django's backend does what `RedisCache` does: any value, whole responses, writes that the next request sees."""

import os
import subprocess
import sys
import textwrap

import pytest

from crdtcache import Node
from crdtcache.contrib.locations import moved
from tests.extras import without_warnings
from tests.ports import free_port
from tests.system.frameworks.stage import TOP


@pytest.mark.slow
def test_in_a_configured_django():
    """Django's settings are global, so these tests have a process of their own."""
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "tests/system/frameworks/inside_django.py"]
    done = subprocess.run(command, cwd=TOP, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def python(code, *arguments, **more):
    command = [sys.executable, "-W", "error", "-c", textwrap.dedent(code), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, **more)
    assert (done.returncode, without_warnings(done.stderr)) == (0, "")
    return done.stdout


@pytest.mark.slow
def test_a_second_cluster_at_the_same_address_is_shared_and_cleared_by_itself(tmp_path):
    port = free_port()
    site = f"""
        import subprocess, sys
        from django.conf import settings
        url = "crdtcache://127.0.0.1:{port}/%s?listen=127.0.0.1:{port}&path={tmp_path}"
        settings.configure(CACHES={{
            name: {{"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": url % name}}
            for name in ("sessions", "default")
        }})
        from django.core.cache import caches
        if sys.argv[1:]:
            print([caches[name].get("key") for name in ("default", "sessions")])
            caches["default"].clear()
        else:
            for name in ("sessions", "default"):
                caches[name].set("key", name)
            subprocess.run([*sys.orig_argv, "other"], check=True)
            print([caches[name].get("key") for name in ("default", "sessions")])
            assert caches["default"].node.status()["address"] == "127.0.0.1:{port}"
    """
    assert python(site).splitlines() == ["['default', 'sessions']", "[None, 'sessions']"]


def test_only_a_cluster_that_would_meet_another_one_is_moved():
    first, same, second = [(f"crdtcache://10.0.0.1,10.0.0.2/{name}", {}) for name in ("0", "0?maxsize=5", "1")]
    elsewhere, alone = ("crdtcache://10.0.0.9/2", {}), ("crdtcache:///3", {})
    every = [first, same, second, elsewhere, alone]
    assert [moved(each, every) for each in (first, same, elsewhere, alone)] == [{}] * 4
    # Processes of all releases must compute this port.
    assert moved(second, every) == {"peers": ["10.0.0.1:2923", "10.0.0.2:2923"], "listen": "*:2923"}


def test_a_decorator_at_import_starts_no_node_and_the_first_call_finds_the_results_of_the_others():
    with Node(listen="127.0.0.1:0") as peer:
        peer["taken"] = 1
        peer.cached(key="user:{number}")(lambda number: "Ada")(1)
        python(f"""
            import os, threading
            from django.conf import settings
            url = "crdtcache://{peer.status()["address"]}?listen=127.0.0.1:0"
            backend = {{"BACKEND": "crdtcache.contrib.django.CrdtCache", "LOCATION": url}}
            settings.configure(CACHES={{"default": backend}})
            from django.core.cache import cache
            node = cache.node

            @node.cached(key="user:{{number}}")
            def user(number):
                return "loaded"

            assert threading.active_count() == 1 and not node.running
            if not os.fork():  # as with `gunicorn --preload`
                os._exit(node.add("taken", 2))
            assert os.wait()[1] == 0 and user(1) == "Ada"
        """)


PARALLEL_TESTS = """
import os, pathlib, time
from django.core.cache import cache
from django.test import SimpleTestCase

at_import = cache.node

class One(SimpleTestCase):
    def test_it(self):
        cache.clear()
        cache.set("owner", os.getpid())
        at_import["owner"] = os.getpid()
        pathlib.Path(f"{os.getpid()}.wrote").touch()
        end = time.monotonic() + 60
        while len(list(pathlib.Path().glob("*.wrote"))) < 2 and time.monotonic() < end:
            time.sleep(0.01)
        self.assertEqual((cache.get("owner"), at_import["owner"], cache.node.peers), (os.getpid(), os.getpid(), []))

class Two(One):
    pass
"""


@pytest.mark.slow
def test_parallel_test_processes_have_a_cache_each_and_leave_the_server_alone(tmp_path):
    with Node(listen="127.0.0.1:0") as server:
        server["session"] = "mine"
        (tmp_path / "tests.py").write_text(PARALLEL_TESTS)
        (tmp_path / "shop.py").write_text('CACHES = {"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache"}}')
        variables = {**os.environ, "CRDTCACHE_PEERS": server.status()["address"], "CRDTCACHE_LISTEN": "127.0.0.1:0"}
        command = [sys.executable, "-m", "django", "test", "--settings", "shop", "--parallel", "2"]
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        assert dict(server) == {"session": "mine"}
