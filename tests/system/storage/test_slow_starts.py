"""A start waits for its folder as long as the reading goes on, and says how far that is."""

import logging
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.network import control_client
from crdtcache.node import assembly_of
from crdtcache.storage.value_log.bulk_reader import BulkReader
from crdtcache.timeouts import TIMEOUTS
from tests.system.followers.support import replicas_in
from tests.waiting import eventually

COUNT = 40
# A program that begins with these lines reports each step of its start.
AT_EACH_STEP = "from crdtcache.timeouts import TIMEOUTS; TIMEOUTS.progress_report_s = TIMEOUTS.progress_log_s = 0\n"


@pytest.fixture
def folder(tmp_path):
    with Node(listen=None, control=False, path=tmp_path / "disk") as node:
        node.update(dict.fromkeys(range(COUNT), "x" * 200))
    return tmp_path / "disk"


@pytest.fixture
def host():
    """A TMPDIR whose name is short enough for a socket."""
    with tempfile.TemporaryDirectory() as name:
        yield Path(name)


def before_each_value(monkeypatch, call):
    read = BulkReader.read
    monkeypatch.setattr(
        BulkReader, "read", lambda reader, keys, entries: (call(), read(reader, keys[:1], entries[:1]))[1]
    )


@pytest.fixture
def disk_answers(monkeypatch):
    """An event. Until it is set, the disk gives no value."""
    answers = threading.Event()
    before_each_value(monkeypatch, answers.wait)
    yield answers
    answers.set()


def test_a_start_outlasts_its_limit_while_the_disk_goes_on(folder, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "hung_start_s", 1.0)
    before_each_value(monkeypatch, lambda: time.sleep(1.5 / COUNT))
    with Node(listen=None, control=False, path=folder) as node:
        assert (len(node), node.status()["conditions"]) == (COUNT, [])


def test_a_start_goes_on_without_a_disk_that_hangs(folder, monkeypatch, disk_answers):
    monkeypatch.setattr(TIMEOUTS, "hung_start_s", 0.3)
    node = Node(listen=None, control=False, path=folder)
    with node:
        eventually(lambda: node.wait_ready(0))
        [condition] = node.status()["conditions"]
        assert condition.endswith("the disk has not answered for 0.3 s")
        disk_answers.set()
        eventually(lambda: len(node) == COUNT and not node.status()["conditions"])


def test_a_node_that_takes_over_a_folder_gives_it_up_if_it_hangs(folder, monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "hung_start_s", 0.3)
    answers = threading.Event()
    with (
        Node(listen=None, control=False, path=folder) as first,
        Node(listen=None, control=False, path=folder) as second,
    ):
        before_each_value(monkeypatch, answers.wait)
        first.close()
        try:
            eventually(lambda: any(text.endswith("not answered for 0.3 s") for text in second.status()["conditions"]))
            eventually(lambda: not assembly_of(second).roles.disk.is_loading)
        finally:
            answers.set()
        eventually(lambda: len(second) == COUNT and not second.status()["conditions"])


def test_a_node_that_reads_its_folder_is_not_ready_and_says_how_far_it_is(folder, monkeypatch, caplog, disk_answers):
    monkeypatch.setattr(TIMEOUTS, "progress_report_s", 0)
    monkeypatch.setattr(TIMEOUTS, "progress_log_s", 0)
    caplog.set_level(logging.INFO, "crdtcache")
    node = Node(listen=None, path=folder, name="slow-starter")
    how_far = f"reading {folder}: {COUNT} of {COUNT} keys"
    with ThreadPoolExecutor() as pool:
        try:
            started = pool.submit(node.start)
            eventually(lambda: node.status()["progress"] == how_far)
            assert not node.wait_ready(0)
            [path] = eventually(lambda: [path for path, each in control_client.nodes() if each["name"] == node.name])
            status = control_client.ask(path, {"do": "status"})
            assert (status["ready"], status["why"]) == (False, how_far)
            with pytest.raises(ValueError, match="slow-starter is still starting"):
                control_client.ask(path, {"do": "get", "key": 1})
        finally:
            disk_answers.set()
    with started.result():
        assert (node.wait_ready(0), node.status()["progress"]) == (True, "")
        assert control_client.ask(path, {"do": "get", "key": 1})["found"]
    assert f"reading {folder}: 7 of {COUNT} recent values" in caplog.messages
    assert any(message.startswith(f"{folder} is read after") for message in caplog.messages)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="systemd")
def test_systemd_learns_how_far_the_start_is_and_grants_more_time(folder, host):
    variables = {"TMPDIR": str(host), "NOTIFY_SOCKET": str(host / "notify"), "CRDTCACHE_PATH": str(folder)}
    program = AT_EACH_STEP + "import runpy; runpy.run_module('crdtcache', run_name='__main__')"
    command = [sys.executable, "-c", program, "serve", "--listen", "127.0.0.1:0"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(variables["NOTIFY_SOCKET"])
        manager.settimeout(90)
        with subprocess.Popen(command, env=variables) as process:
            try:
                lines = list(iter(lambda: manager.recv(4_096).decode(), "READY=1"))
            finally:
                process.terminate()
    assert lines[:2] == [
        f"STATUS=reading {folder}: the index of 1 of 1 files of values",
        "EXTEND_TIMEOUT_USEC=90000000",
    ]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the test finds the replica in /proc")
def test_a_worker_logs_how_far_the_replica_is_that_it_has_started(folder, host):
    program = f"""{AT_EACH_STEP}
import logging, sys
from crdtcache import Node
from crdtcache.followers import spawn_replica
spawn_replica._BOOT = spawn_replica._BOOT.replace("main(order)", {AT_EACH_STEP!r} + "main(order)")
logging.basicConfig(level=logging.INFO, format="%(message)s", stream=sys.stdout)
with Node(listen=None, path=sys.argv[1], one_copy_per_host="process") as node:
    print((node.wait_ready(60), len(node), node.status()["progress"]))
"""
    command = [sys.executable, "-c", program, folder]
    said = subprocess.run(command, env={"TMPDIR": str(host)}, stdout=subprocess.PIPE, text=True, check=True).stdout
    eventually(lambda: not replicas_in(host))
    assert f"the replica of this host is reading {folder}: {COUNT} of {COUNT} keys\n" in said
    assert said.count(f"{COUNT} of {COUNT} keys") == 1
    assert f"(True, {COUNT}, '')\n" in said
