"""The last writes of a process reach the peers and the disk: those in `atexit`, and those before `os._exit`."""

import os
import pickle
import subprocess
import sys
import textwrap

import pytest

from crdtcache import Node
from tests.waiting import eventually

PRELUDE = """
import atexit, os, sys, warnings
warnings.simplefilter("ignore", DeprecationWarning)  # of forks beside threads
atexit.register(lambda: os.getpid() == writer and cache.set("last", "words"))
from crdtcache import Node
writer = os.getpid()
"""
FORK = """
    writer = os.fork()
    if writer:
        status = os.waitpid(writer, 0)[1]
        cache.close()  # the child may have handed its write to this process only
        os._exit(os.waitstatus_to_exitcode(status))
    writer = os.getpid()
"""
CASES = {
    "registered before the start": "",
    "the first use of a forked child": FORK,
    "a later use of a forked child": FORK + "    cache['first'] = 1",
}


def run(script: str, *arguments: object) -> None:
    command = [sys.executable, "-c", PRELUDE + script, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.parametrize("case", CASES)
def test_the_write_reaches_a_peer(case):
    start = "cache = Node([sys.argv[1]], listen='127.0.0.1:0').start()\ncache.wait_ready(30, min_peers=1)\n"
    with Node(listen="127.0.0.1:0") as peer:
        run(start + textwrap.dedent(CASES[case]), peer.status()["address"])
        eventually(lambda: peer.get("last") == "words")


def test_the_write_reaches_the_disk(tmp_path):
    run("cache = Node(listen=None, path=sys.argv[1]).start()", tmp_path)
    with Node(listen=None, path=tmp_path) as later:
        assert later.get("last") == "words"


# ---- os._exit --------------------------------------------------------------------------------------------------------

forks = pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")

JOB = """
import os, signal, socket, socketserver, sys, threading, time, warnings
warnings.simplefilter("ignore", DeprecationWarning)  # of forks beside threads

def make():
    from crdtcache import Node
    return Node([sys.argv[1]], listen="127.0.0.1:0")

def work(cache):
    assert cache.start().wait_ready(30, min_peers=1)
    cache["report"] = "x" * 1_000_000
    cache.delete("price")
    return 7

def fork(child):
    pid = os.fork()
    if not pid:
        child()
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
"""
ENDINGS = {
    "imported after the fork": "assert fork(lambda: [work(make()), os._exit(7)]) == 7",
    "looked up before the start": "cache = make()\nassert fork(lambda: os._exit(work(cache))) == 7",
    "beside a running parent": "with make() as cache:\n    assert fork(lambda: os._exit(work(cache))) == 7",
    "in a signal handler": """
        signal.signal(signal.SIGTERM, lambda *_: os._exit(7))
        assert fork(lambda: [work(make()), signal.raise_signal(signal.SIGTERM)]) == 7
    """,
    "interrupted by a signal": """
        from crdtcache.process.exit_hooks import at_exit
        def child():
            work(make())
            signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
            at_exit(lambda: signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM))
            os._exit(7)
        assert fork(child) == 7
    """,
    "socketserver": """
        with socketserver.ForkingTCPServer(("127.0.0.1", 0), lambda *_: work(make())) as server:
            with socket.create_connection(server.server_address):
                server.handle_request()
    """,
}


def run_job(script: str, address: str = "127.0.0.1:1") -> int:
    command = [sys.executable, "-c", JOB + textwrap.dedent(script), address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert not done.stderr
    return done.returncode


@pytest.mark.sampled
@forks
@pytest.mark.parametrize("ending", ENDINGS)
def test_a_fork_that_ends_by_os_exit_delivers_its_writes_and_leaves(ending):
    with Node(listen="127.0.0.1:0") as peer:
        peer["price"] = "old"
        assert run_job(ENDINGS[ending], peer.status()["address"]) == 0
        eventually(lambda: peer.get("report") == "x" * 1_000_000 and "price" not in peer)
        eventually(lambda: {each.standing for each in peer.peers} == {"left"})


STUCK = """
from crdtcache import Node
from crdtcache.process import exit_hooks
from crdtcache.timeouts import TIMEOUTS
cache = Node(listen=None).start()
exit_hooks.at_exit(threading.Event().wait)
TIMEOUTS.exit_s = 3600
"""
AT_ONCE = {
    "in the middle of a change": "with cache._assembly.state.lock:\n    os._exit(7)",
    "in a watchdog": "threading.Thread(target=os._exit, args=(7,)).start()\ntime.sleep(3600)",
    "in a child that used no node": "status = fork(lambda: os._exit(7))\nexit_hooks._calls.clear()\nsys.exit(status)",
    "after its time limit": "TIMEOUTS.exit_s = 0.05\nos._exit(7)",
}


@pytest.mark.sampled
@forks
@pytest.mark.parametrize("case", AT_ONCE)
def test_os_exit_does_not_wait_for_a_call_that_hangs(case):
    assert run_job(STUCK + AT_ONCE[case]) == 7


def test_os_exit_can_still_be_pickled_and_refuses_text():
    Node(listen=None)
    assert pickle.loads(pickle.dumps(os._exit)) is os._exit
    with pytest.raises(TypeError):
        os._exit("text")
