"""A folder that several processes use."""

import subprocess
import sys
from multiprocessing import get_context

import pytest

from crdtcache.node import Node
from crdtcache.timeouts import TIMEOUTS
from tests.unit.storage.support import Process

_SECOND = "import sys; from crdtcache import Node; print(Node(listen=None, path=sys.argv[1]).start().status()['disk'])"


_FORKING = """
import os, sys, gc
from pathlib import Path
import pytest
from crdtcache.storage.saving import thread as saver
from tests.unit.storage.support import Process
first = Process(Path(sys.argv[1]))
with first:
    first.put(x=1)
    child = os.fork()
    if not child:
        first.saver.after_fork()
        gc.collect()
        sys.exit()
    os.waitpid(child, 0)
    first.put(y=2)
"""

_INHERITING = """
import os, signal, sys
from pathlib import Path
import pytest
from crdtcache.storage.saving import thread as saver
from tests.unit.storage.support import Process
first = Process(Path(sys.argv[1]))
first.saver.start(lambda: None)
first.put(x=1)
first.saver.wait()
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
first.saver.after_fork()
while True:
    with Process(Path(sys.argv[1])) as second:
        if second.saver.state != "standby":  # its parent has ended
            print(second.values(), second.conditions)
            break
"""


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    monkeypatch.setattr(TIMEOUTS, "log_retry_s", 0.05)


def test_no_second_process_writes_if_somebody_removes_the_lock(tmp_path):
    """Both wrote to one file, and the next process could read nothing of it."""
    with Process(tmp_path) as first:
        first.put(x=1)
        first.saver.wait()
        (tmp_path / "lock").unlink()
        program = [sys.executable, "-c", _SECOND, str(tmp_path)]
        assert subprocess.run(program, check=True, capture_output=True, text=True, timeout=60).stdout == "standby\n"
        first.put(y=2)
    with Process(tmp_path) as third:
        assert third.values() == {"x": 1, "y": 2}


def test_a_forked_child_leaves_the_file_alone(tmp_path):
    subprocess.run([sys.executable, "-c", _FORKING, str(tmp_path)], check=True)
    with Process(tmp_path) as second:
        assert second.values() == {"x": 1, "y": 2}
        assert second.continues


def test_a_forked_child_takes_over_the_file_of_its_parent(tmp_path):
    """SQLite notes its locks in the memory of the process, so the child had them for ever."""
    program = [sys.executable, "-c", _INHERITING, str(tmp_path)]
    assert subprocess.run(program, check=False, capture_output=True, text=True, timeout=60).stdout == "{'x': 1} []\n"


@pytest.mark.filterwarnings("ignore:.*multi-threaded.*fork:DeprecationWarning")  # threads of pytest and of other tests
def test_a_child_of_multiprocessing_saves_its_last_changes(tmp_path):
    nodes = []

    def work():
        nodes.append(Node(path=tmp_path, listen=None).start())
        nodes[0]["a"] = 1

    child = get_context("fork").Process(target=work)
    child.start()
    child.join(20)
    assert child.exitcode == 0
    with Node(path=tmp_path, listen=None) as cache:
        assert cache["a"] == 1


def test_a_second_signal_at_the_end_of_the_process_loses_no_change(tmp_path):
    """Gunicorn sends one to its workers after Ctrl-C."""
    code = """if True:
        import os, signal, sys, threading, time
        from crdtcache import Node
        signal.signal(signal.SIGINT, lambda *_: sys.exit(0))
        node = Node(path=sys.argv[1], listen=None).start()

        def disturb():
            with node._lifecycle.disk._fork_lock:  # the disk is slow
                held.set()
                time.sleep(0.6)
                os.kill(os.getpid(), signal.SIGINT)
                time.sleep(0.2)

        held = threading.Event()
        threading.Thread(target=disturb, daemon=True).start()
        held.wait()
        node["a"] = 1
    """
    done = subprocess.run([sys.executable, "-c", code, tmp_path], capture_output=True, text=True, check=True)
    assert done.stderr == ""
    with Node(path=tmp_path, listen=None) as node:
        assert node["a"] == 1
