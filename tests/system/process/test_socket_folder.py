"""The sockets of a running node outlast the programs that clean the folder for temporary files."""

import shutil
import socket
import tempfile
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.network.control_client import nodes
from crdtcache.process.socket_folder import directory
from crdtcache.timeouts import TIMEOUTS
from tests.waiting import eventually

pytestmark = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="no Unix sockets here")

IN_USE = Path("/proc/net/unix")


@pytest.fixture(autouse=True)
def alone(monkeypatch):
    with tempfile.TemporaryDirectory() as folder:  # that of pytest is too long for the socket of a host
        monkeypatch.setattr(tempfile, "tempdir", folder)
        yield


@pytest.mark.skipif(not IN_USE.exists(), reason="only Linux lists its sockets there")
def test_the_kernel_lists_the_sockets_under_their_names_so_that_systemd_keeps_them():
    with Node(listen="127.0.0.1:0", one_copy_per_host=True):
        sockets = [path for path in directory().iterdir() if path.is_socket()]
        assert sorted(path.suffix for path in sockets) == [".full", ".sock"]
        assert set(map(str, sockets)) <= set(IN_USE.read_text(errors="replace").split())


def test_a_node_makes_its_files_again(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "socket_check_s", 0.02)
    with Node(listen="127.0.0.1:0", one_copy_per_host=True) as full:
        files = set(directory().iterdir())
        for turn in range(2):
            shutil.rmtree(directory().rename(directory().with_name(f"removed {turn}")))
            eventually(lambda: set(directory().glob("*")) == files and nodes())
        assert [node["name"] for _, node in nodes()] == [full.name]
        full["a"] = 1
        with Node([full.status()["address"]], listen="127.0.0.1:0", one_copy_per_host=True) as worker:
            assert worker.status()["host"]["role"] == "partial"
            eventually(lambda: worker.get("a") == 1)
    assert [path.suffix for path in directory().iterdir()] == [".lock"]


def test_a_socket_that_does_not_listen_yet_is_not_taken_for_that_of_a_killed_node():
    with Node(listen=None), socket.socket(socket.AF_UNIX) as starting:
        [(own, _)] = nodes()
        path = own.with_name(own.name.partition("-")[0] + "-00000000.sock")
        starting.bind(str(path))
        assert len(nodes()) == 1
        assert path.exists()
