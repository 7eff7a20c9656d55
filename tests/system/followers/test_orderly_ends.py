"""The replica process keeps the entries through each orderly end: of its container, of its last worker, of a reload."""

import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from contextlib import suppress

import pytest

from crdtcache import Node
from crdtcache.node import assembly_of
from tests.extras import needed
from tests.ports import free_port
from tests.system.followers.support import Worker, address_of, distant, eventually, following
from tests.system.frameworks.stage import Host

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the tests find replicas in /proc"), pytest.mark.slow]


@pytest.mark.sampled
@pytest.mark.parametrize("listen", ["127.0.0.1:0", None])
def test_the_entries_outlive_the_container_that_started_the_replica(host, listen):
    container = [shutil.which("unshare") or "false", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.run([*container, "true"], capture_output=True, check=False).returncode:
        pytest.skip("no PID namespace can be made here")
    settings = {"listen": listen, "one_copy_per_host": "process", "inside": container}
    with Worker(host, **settings) as first:
        assert first("cache.wait_ready(60)")
        with Worker(host, **settings) as second:
            assert second("cache.wait_ready(60)")
            first("[cache.set_many(dict.fromkeys(range(100), 'Ada')), cache.close(60)]")
            first.process.communicate()
            assert second("[cache.fetch(key, None, 60) for key in range(100)]") == ["Ada"] * 100


@pytest.mark.sampled
@pytest.mark.parametrize("sharing", [True, "process"])
def test_a_successor_without_a_port_waits_for_the_folder_and_not_for_a_link(host, sharing):
    settings = {"listen": None, "path": str(host / "saved"), "one_copy_per_host": sharing}
    with Worker(host, maxsize=200, **settings) as old:
        assert old("cache.wait_ready(60) and cache.set('session', 'Ada')")
        former = old("cache.status()['host']['full_node']")
        with Worker(host, maxsize=201, **settings) as new:
            assert new("cache.wait_ready(60)")
            print("sys.exit(cache.close())", file=old.process.stdin, flush=True)
            eventually(lambda: new("cache.status()['host']['full_node']") not in (former, ""))
            assert new("cache.fetch('session', None, 60)") == "Ada"
            assert new("cache.wait_ready(60)")
            assert former not in new("[peer.name for peer in cache.peers]")


def test_after_sigterm_the_replica_does_not_wait_for_the_worker_of_another_service(host):
    settings = {"listen": f"127.0.0.1:{free_port()}", "one_copy_per_host": "process"}
    with Worker(host, **settings) as web:
        assert web("cache.wait_ready(60) and cache.set('session', 'Ada')")
        former = web("cache.status()['host']['full_node']")
        with Worker(host, **settings) as job:
            assert job("cache.wait_ready(60)")
            began_s = time.monotonic()
            os.kill(int(former.rpartition("-")[2]), signal.SIGTERM)
            web.process.communicate()
            eventually(lambda: job("cache.status()['host']['full_node']") not in (former, ""))
            assert time.monotonic() - began_s < 30  # it would serve a worker of its own service for longer
            assert job("cache.fetch('session', None, 60)") == "Ada"


@pytest.mark.parametrize("settings", [{}, {"close_timeout": 60}], ids=["argument", "setting"])
def test_the_replica_hands_over_for_as_long_as_close_allows(host, settings):
    address = f"127.0.0.1:{free_port()}"
    with (
        distant(address, 0, bits_per_second=800_000) as slow,
        Node(listen=address, advertise=slow) as peer,
        Worker(host, slow, listen=None, one_copy_per_host="process", **settings) as worker,
    ):
        assert worker("cache.wait_ready(60)")
        worker("cache.set_many({key: os.urandom(100_000) for key in range(11)})")  # 11 s
        if settings:
            worker.process.communicate()
        else:
            worker("cache.close(60)")
        assert len(peer.get_many(range(11))) == 11


def test_a_value_of_a_follower_that_no_peer_has_fetched_counts_as_left_behind():
    with (
        Node(listen="127.0.0.1:0") as replica,
        following(address_of(replica)) as follower,
        Node([address_of(replica)], listen=None, max_value_bytes=1_000) as peer,
    ):
        assert peer.wait_ready(20)
        assert peer.wait_seen(follower.set("image", os.urandom(100_000)), 20)
        replica.repair()
        with assembly_of(replica).state.lock:
            assert assembly_of(replica).roles.replica.handover.left_behind() == 1


SITE = """
import os
from crdtcache import Node

cache = Node.from_env(one_copy_per_host="process")

def visit():
    assert cache.start(60).wait_ready(60)
    return f"{os.getpid()} {cache.setdefault('first', os.getpid())}".encode()

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [visit()]
"""
RELOADERS = {
    "django": ("runserver PORT --settings shop --skip-checks", "DEBUG, WSGI_APPLICATION = True, 'shop.wsgi'"),
    "flask": ("--app shop run --reload --port PORT", "import flask; app = flask.Flask('shop'); app.get('/')(visit)"),
    "uvicorn": ("shop:wsgi --interface wsgi --port PORT --reload --reload-dir FOLDER", ""),
}


@pytest.mark.sampled
@pytest.mark.parametrize("server", RELOADERS)
def test_the_entries_outlive_a_reload_of_a_development_server(host, tmp_path, server):
    needed(server)
    arguments, last_line = RELOADERS[server]
    (source := tmp_path / "shop.py").write_text(SITE + last_line)
    (tmp_path / "watchdog.py").write_text("raise ImportError")  # with it, Flask would watch every installed package
    variables = {"TMPDIR": str(host), "PYTHONPATH": str(tmp_path), "PYTHONWARNINGS": "ignore", "PYTHONDEVMODE": ""}

    def visit():
        with suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{site.port}/", timeout=60) as response:
            return response.read().split()

    def visit_after_a_reload():
        if (pids := visit()) and pids[0] == first:
            source.touch()
            return None
        return pids

    with Host([server, *arguments.replace("FOLDER", str(tmp_path)).split()], folder=tmp_path, **variables).up() as site:
        first, _ = eventually(visit)
        assert eventually(visit_after_a_reload)[1] == first
