"""Servers with worker processes: each worker is a member of its own, and what one writes all have."""

import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from crdtcache import Node
from tests.ports import free_port
from tests.system.frameworks.stage import Host
from tests.waiting import eventually

UVICORN = (
    "uvicorn",
    "--port",
    "PORT",
    "--workers",
    "2",
    "--log-level",
    "warning",
    "tests.system.frameworks.app_fastapi:app",
)
GUNICORN = ("gunicorn", "--bind", "127.0.0.1:PORT", "--log-level", "warning")
FLASK = (*GUNICORN, "--preload", "-w", "3", "tests.system.frameworks.app_flask:app")
DJANGO = (*GUNICORN, "-w", "2", "tests.system.frameworks.app_django")

SERVERS = pytest.mark.parametrize(
    ("command", "workers"), [(UVICORN, 2), (FLASK, 3), (DJANGO, 2)], ids=["uvicorn", "flask", "django"]
)


@pytest.mark.sampled
@SERVERS
def test_a_write_in_one_worker_is_seen_in_all(command, workers, tmp_path):
    """All are given one port, and it as their seed."""
    shared = f"127.0.0.1:{free_port()}"
    with Host(command, peers=shared, CRDTCACHE_LISTEN=shared, folder=tmp_path) as host:
        host.up()
        wrote = {host.ask("put", key="a", value="1")["pid"]}
        origins = host.ask_all(workers, "1", "get", key="a")
        assert len(set(origins.values())) == workers
        # Another one has the last word, and the first one hears it.
        wrote |= {
            eventually(
                lambda: (reported := host.ask("put", key="a", value="2"))["pid"] not in wrote and reported["pid"]
            )
        }
        assert host.ask_all(workers, "2", "get", key="a") == origins
        host.stop()


@pytest.mark.long
@SERVERS
def test_it_ends_soon_where_no_peer_can_be_reached(command, workers, tmp_path):
    """Compared with a server beside it that has no peers, because servers take their time as well."""
    with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor(2) as pool:
        peers = f"127.0.0.1:{silent.getsockname()[1]},127.0.0.1:1"
        unreachable = Host(command, peers=peers, READY_TIMEOUT="0.1", folder=tmp_path)
        with unreachable as host, Host(command, folder=tmp_path) as alone:
            for each in (host, alone):
                each.up().ask_all(workers, "1", "put", key="a", value="1")
            took, took_alone = pool.map(
                lambda each: each.stop(signal.SIGTERM, loses_changes=each is host), (host, alone)
            )
            assert took - took_alone < 5  # it waits for less than a second, and the timeout is ten


def test_a_node_of_a_module_leaves_when_uvicorn_ends():
    """It raises the SIGTERM that it got once more, so that Python calls no function of `atexit`."""
    with Node(listen=f"127.0.0.1:{free_port()}", cluster="uvicorn") as peer:
        code = f"""if True:
            import os, signal, socket, uvicorn
            from crdtcache import Node
            node = Node(listen="127.0.0.1:0", peers=[{peer.status()["address"]!r}], cluster="uvicorn").start()
            assert node.wait_ready()
            node["a"] = 1

            async def app(scope, receive, send):
                await send({{"type": "http.response.start", "status": 204}})
                await send({{"type": "http.response.body"}})
                os.kill(os.getpid(), signal.SIGTERM)  # it serves, so it has its handler for that

            server = socket.create_server(("127.0.0.1", 0))
            client = socket.create_connection(server.getsockname())
            client.sendall(b"GET / HTTP/1.0\\r\\n\\r\\n")
            uvicorn.run(app, fd=server.fileno(), lifespan="off", log_level="warning")
        """
        assert subprocess.run([sys.executable, "-c", code], timeout=60, check=False).returncode == -signal.SIGTERM
        eventually(lambda: [each.standing for each in peer.peers] == ["left"])
        assert peer["a"] == 1
