"""`crdtcache serve` as the replica of a host, and processes whose settings differ from those of their host."""

import os
import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest

from crdtcache import Node
from tests.ports import free_port
from tests.system.followers.support import Worker, replicas_in
from tests.waiting import eventually

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the tests find replicas in /proc"), pytest.mark.slow]

NOT_IN_FORCE = "' '.join(each['text'] for each in cache.status()['condition_records'] if each['kind'] == 'settings')"
KILLED = "cache._lifecycle._driver._source._killed_replica()"


@contextmanager
def serve(host, **settings):
    """Run the command as systemd does: the block begins when it has said that it is ready."""
    variables = {f"CRDTCACHE_{name.upper()}": str(value) for name, value in settings.items()}
    variables |= {"TMPDIR": str(host), "NOTIFY_SOCKET": str(host / "notify")}
    (host / "notify").unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(variables["NOTIFY_SOCKET"])
        manager.settimeout(90)
        with subprocess.Popen([sys.executable, "-m", "crdtcache", "serve"], env=variables) as process:
            try:
                before = list(iter(lambda: manager.recv(64), b"READY=1"))
                assert all(line.startswith((b"STATUS=", b"EXTEND_TIMEOUT_USEC=")) for line in before)
                assert manager.recv(64) == b"WATCHDOG=1"
                manager.close()
                yield process
            finally:
                process.terminate()


@pytest.mark.sampled
@pytest.mark.parametrize("end", ["terminate", "kill"])
def test_the_replica_returns_to_a_restarted_command_with_all_values(host, end):
    address = f"127.0.0.1:{free_port()}"
    settings = {"listen": address, "path": str(host / "disk"), "one_copy_per_host": "process"}
    with (
        serve(host, peers=address, maxsize=50, name="unit", **settings) as first,
        Worker(host, address, maxsize=50, **settings) as web,
    ):
        with Worker(host, address, maxsize=50, **settings) as job:
            job("cache.wait_ready(60) and cache.set_many(dict.fromkeys(range(200), 1)) and None")
            job("cache.close(60)")
        assert web("cache.wait_ready(60)")
        assert not replicas_in(host)
        getattr(first, end)()
        first.wait()
        eventually(lambda: "-replica-" in web("cache.status()['host']['full_node']"))
        assert web("cache.set(200, 1) and cache.wait_replicated(to='region', timeout=60).ok")
        with serve(host, peers=address, maxsize=70, name="unit", **settings):
            eventually(lambda: not replicas_in(host))
            eventually(lambda: web("cache.status()['disk']") == "saving")
            assert web("sum(cache.fetch(key, 0, timeout=30) for key in range(201))") == 201
            assert web("cache.status()['address']") == address, "a firewall allows only this port"
            assert not web(KILLED), "a stall of this replica would be reported as the kill of its namesake"
            warning = eventually(lambda: web(NOT_IN_FORCE))
            assert ": maxsize=50 (the host has 70). Those of the host come from `crdtcache serve` (unit)" in warning
            web("cache.close(60)")


@pytest.mark.sampled
@pytest.mark.parametrize("sharing", ["process", True])
def test_a_condition_names_the_old_settings_and_who_keeps_them(host, sharing):
    settings = {"listen": "127.0.0.1:0", "one_copy_per_host": sharing}
    with Worker(host, name="celery", maxsize=10, **settings) as celery:
        assert celery("cache.wait_ready(60)")
        with Worker(host, maxsize=20, compress=False, ttl=60, **settings) as web:
            warning = eventually(lambda: web(NOT_IN_FORCE))
            assert ": compress=False (the host has True), maxsize=20 (the host has 10). " in warning
            assert "come from celery:" in warning
            assert not celery(NOT_IN_FORCE)
            celery("cache.close(60)")
            eventually(lambda: not web(NOT_IN_FORCE))


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("variables", "warnings"), [({}, 1), ({"CRDTCACHE_LISTEN": "off"}, 0), ({"CRDTCACHE_PRIVATE": "1"}, 0)]
)
def test_a_command_without_the_variables_of_the_service_warns(host, variables, warnings):
    program = (
        "import crdtcache, crdtcache.config.resolution as resolution\n"
        f"resolution.own_port = lambda _: {free_port()}\n"
        "crdtcache.Node.from_env().start().clear()"
    )
    with Worker(host, name="web", cluster="shop") as web:
        assert web("cache.wait_ready(60)")
        environment = {"TMPDIR": str(host), **variables}
        done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=True)
    assert done.stderr.count(b"the cluster 'shop' runs on this machine") == warnings


@pytest.mark.parametrize(("is_running", "warnings"), [(True, 1), (False, 0)])
def test_a_command_of_root_warns_of_the_service_of_another_user(host, is_running, warnings):
    if os.geteuid():
        pytest.skip("only root can make the folder of another user")
    folder = host / "crdtcache-54321"
    folder.mkdir()
    (folder / "1-0.sock").touch()  # a killed node leaves it, too
    os.chown(folder, 54321, 54321)
    port = free_port()
    program = (
        "import crdtcache, crdtcache.network.connecting.tcp_sockets as sockets\n"
        f"sockets.DEFAULT_PORT = {port}\n"
        "crdtcache.Node().start().clear()"
    )
    with socket.create_server(("127.0.0.1", port if is_running else 0)):
        done = subprocess.run([sys.executable, "-c", program], env={"TMPDIR": host}, capture_output=True, check=True)
    assert done.stderr.count(b"the user '#54321' seems to run a node") == warnings


def test_a_command_succeeds_on_the_last_host_with_one_worker(host):
    address = f"127.0.0.1:{free_port()}"
    settings = {"listen": address, "one_copy_per_host": "process"}
    seed = f"127.0.0.1:{free_port()}"
    with (
        Node(listen=seed, control=False) as other,
        serve(host, peers=seed, **settings),
        Worker(host, seed, **settings) as web,
    ):
        other["flag"] = 1
        other.close(60)
        eventually(lambda: web("cache.get('flag')") == 1)
        subprocess.run([sys.executable, "-m", "crdtcache", "del", "flag"], env={"TMPDIR": host}, check=True)
        assert web("cache.get('flag')") is None


def test_a_wrong_secret_fails_the_start_of_the_unit(host):
    with (
        Node(listen="127.0.0.1:0", secret=os.urandom(24).hex()) as peer,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager,
    ):
        manager.bind(str(host / "notify"))
        variables = {
            "TMPDIR": str(host),
            "NOTIFY_SOCKET": str(host / "notify"),
            "CRDTCACHE_PEERS": peer.status()["address"],
            "CRDTCACHE_LISTEN": "127.0.0.1:0",
            "CRDTCACHE_SECRET": os.urandom(24).hex(),
            "CRDTCACHE_ONE_COPY_PER_HOST": "process",
        }
        ended = subprocess.run([sys.executable, "-m", "crdtcache", "serve"], env=variables, timeout=90, check=False)
        assert ended.returncode == 2
        told = manager.recv(4_096, socket.MSG_DONTWAIT)
    assert told.startswith(b"STATUS=")
    assert b"secret" in told
