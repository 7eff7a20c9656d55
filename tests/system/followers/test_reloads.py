"""The replica process stays in the cluster while a server replaces its workers, and still leaves in order at a stop."""

import os
import shutil
import signal
import subprocess
import sys
import time
import urllib.request
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.followers import spawn_replica
from crdtcache.node import assembly_of
from crdtcache.testing import Simulation, sleep
from crdtcache.testing.simulation.hosts import Worker
from crdtcache.testing.virtual.placement import nodes_of
from crdtcache.testing.virtual.scheduler import Process, current
from tests.extras import needed
from tests.ports import free_port
from tests.system.followers.support import address_of, eventually

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="a reload is seen in /proc"), pytest.mark.slow]


def hosts(n=2, **settings):
    production = {"one_copy_per_host": "process", "join_timeout": "1d", "close_timeout": 25}
    return Simulation(lambda cache: cache, n, **production, **settings)


def reload(sim, gap_s, boot_s=0.0):
    """Stop the worker of node-1, and start the next after `gap_s`. Returns the seconds that it waits for the cache."""
    host = sim._hosts[0]
    [old] = host.workers

    def start():
        sleep(boot_s)
        return host._start()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(spawn_replica, "is_server_stopping", lambda: current().process is old.process)
        old.stop()
        if gap_s:
            sleep(gap_s)
        began_s = sim.now + boot_s
        host.workers = [Worker(old.process.parent, start, host._observers)]
        host.await_ready()
    waited_s = sim.now - began_s
    sleep(1)
    assert old.process.is_dead
    return waited_s


@pytest.mark.parametrize(("path", "lost_s"), [("data", 0.1), (None, 4), ("data", 40)])
@pytest.mark.parametrize(("gap_s", "boot_s"), [(0, 2), (0, 15), (1, 0), (10, 0)])
@pytest.mark.sampled
def test_a_reload_does_not_wait_for_a_lost_host(path, lost_s, gap_s, boot_s):
    with hosts(path=path) as sim:
        sim.fault("cut", "node-2", 90)
        sim.call("set", "session", "Ada", at="node-1")
        sleep(lost_s)
        assert reload(sim, gap_s, boot_s) < 1
        assert sim.call("fetch", "session", at="node-1") == "Ada"
        sim.settle()
        assert sim.call("get", "session", at="node-2") == "Ada"


def test_after_a_replica_has_turned_back_its_peer_relies_on_it_and_it_can_leave_again():
    with hosts(maxsize=1_000) as sim:
        sim.fault("delay", "node-2", 10, by=0.5)
        sleep(3)
        sim.call("set", "session", "Ada", at="node-1")
        assert reload(sim, 0.7) < 1
        sim.settle()
        [link] = replica_of(sim, 1).handover._links.values()
        assert not link.peer.leaves
        sim.call("set", "order", "paid", at="node-1")
        sim.fault("deploy", "node-1", 1)
        sim.settle()
        assert sim.call("get_many", ["session", "order"], at="node-1") == {"session": "Ada", "order": "paid"}


def test_the_shared_memory_outlasts_a_reload():
    with hosts(shared_memory=True) as sim:
        sim.call("set", "row", "old", at="node-1")
        sleep(1)
        before = replica_of(sim, 0).table.shared_memory
        sim.fault("delay", "node-2", 2, by=0.5)
        sim.call("set", "row", "new", at="node-2")  # it arrives while node-1 has no worker
        reload(sim, 0, boot_s=2)
        assert replica_of(sim, 0).table.shared_memory is before
        assert sim.call("get", "row", at="node-1") == "new"


def test_a_new_child_of_a_plain_parent_does_not_delay_the_end_of_a_worker():
    with hosts() as sim:
        [worker] = sim._hosts[0].workers
        sleep(1)
        Process(worker.process.scheduler, worker.process.machine, "helper", worker.process.parent)
        worker.stop()
        sleep(1)
        assert worker.process.is_dead


def replica_of(sim, index):
    [process] = sim._hosts[index].processes("replica")
    return next(iter(nodes_of(process))).roles.replica


SITE = """
import os, crdtcache

def connect():
    return crdtcache.connect(f"crdtcache://{os.environ['PEER']}?preset=production", listen="127.0.0.1:0")

if os.environ["CONNECTS"] == "at import":
    connect()

def visit():
    connect().incr("visits")
    return str(os.getpid()).encode()

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [visit()]

async def asgi(scope, receive, send):
    assert scope["type"] == "http"
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": visit()})
"""


class Gunicorn:
    """One worker, whose replica has the peer `far`."""

    def __init__(self, process, port, far):
        self.process, self._port, self.far = process, port, far

    def visit(self):
        browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with suppress(OSError), browser.open(f"http://127.0.0.1:{self._port}/", timeout=60) as response:
            return response.read()

    def link(self):
        """What a leave and a return of the replica would change."""
        with assembly_of(self.far).state.lock:
            return [member.link for member in assembly_of(self.far).roles.replica.members.known.values()]


@contextmanager
def gunicorn(host, *arguments, connects="at import", inside=()):
    needed("gunicorn")
    (host / "shop.py").write_text(SITE)
    port = free_port()
    with Node(listen="127.0.0.1:0") as far:
        variables = {"TMPDIR": str(host), "HOME": str(host), "PEER": address_of(far), "CONNECTS": connects}
        command = [*inside, sys.executable, "-m", "gunicorn", "-b", f"127.0.0.1:{port}", *arguments]
        process = subprocess.Popen(command, cwd=host, env=variables, start_new_session=True)
        try:
            yield Gunicorn(process, port, far)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


@pytest.mark.parametrize(
    "arguments",
    [
        "shop:wsgi",
        "shop:wsgi --max-requests 3",
        pytest.param("shop:wsgi --max-requests 3 --threads 2", marks=pytest.mark.long),
        pytest.param("shop:asgi --max-requests 3 -k uvicorn.workers.UvicornWorker", marks=pytest.mark.long),
    ],
)
def test_the_replica_keeps_its_links_while_gunicorn_replaces_its_only_worker(host, arguments):
    with gunicorn(host, *arguments.split()) as server:
        first = eventually(server.visit)
        before = server.link()
        if "--max-requests" not in arguments:
            server.process.send_signal(signal.SIGHUP)
        eventually(lambda: server.visit() not in (first, None))
        eventually(lambda: not Path("/proc", first.decode()).exists())
        assert server.link() == before != [None]
        server.process.terminate()
        server.process.wait(60)
        assert [peer.standing for peer in server.far.peers] == ["left"]


@pytest.mark.parametrize("connects", ["at import", pytest.param("at the first request", marks=pytest.mark.long)])
def test_a_container_that_stops_right_after_a_reload_leaves_in_order(host, connects):
    container = [shutil.which("unshare") or "false", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.run([*container, "true"], capture_output=True, check=False).returncode:
        pytest.skip("no PID namespace can be made here")
    with gunicorn(host, "shop:wsgi", connects=connects, inside=container) as server:
        eventually(server.visit)
        pid = server.process.pid
        master = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
        os.kill(master, signal.SIGHUP)
        time.sleep(0.3)
        os.kill(master, signal.SIGTERM)
        server.process.wait(60)
        assert server.far["visits"] == 1
        assert [peer.standing for peer in server.far.peers] == ["left"]
