"""Windows and macOS, by stand-ins: what works there works, and the rest says why it cannot."""

import re
import subprocess
import sys
import textwrap
import threading
import time
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.process import platforms
from crdtcache.storage.change_log.change_log_file import ChangeLogFile
from tests.stalls import stall
from tests.waiting import eventually

TOP = Path(__file__).resolve().parents[3]

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the stand-ins are made of the features of Linux")


def on_windows(script: str, *arguments: object) -> tuple[list[str], str]:
    """The lines that `script` prints, and its log."""
    code = "import logging, sys, tests.system.process.windows\nlogging.basicConfig()\nfrom crdtcache import Node\n"
    code += textwrap.dedent(script)
    command = [sys.executable, "-c", code, *map(str, arguments)]
    done = subprocess.run(command, cwd=TOP, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines(), done.stderr


@pytest.mark.slow
def test_on_windows_nodes_share_entries_and_serve_both_ports(tmp_path):
    script = """
        import http.client, redis
        from crdtcache.tuning import Tuning
        common = {"listen": "127.0.0.1:0", "secret": "Zx8vQm2LpR7sT4wY9bN1cD6fG3hJ5kA0", "path": sys.argv[1]}
        common["tuning"] = Tuning(slow_ms=60_000)  # on a busy machine, the long value really slows the link
        with Node(resp="127.0.0.1:0", http="127.0.0.1:0", **common) as one:
            with Node([one.status()["address"]], **common) as two:
                client = redis.Redis(*one.status()["resp"].split(":"))
                client.set("long", "x" * 9_000_000)  # more than a socket takes at once
                print(len(client.get("long")))
                client.delete("long")
                two.wait_ready(60)
                two["user"] = "Ada"
                two.wait_replicated(timeout=60)
                web = http.client.HTTPConnection(one.status()["http"].removeprefix("http://").rstrip("/"))
                web.request("GET", "/keys/user")
                print(client.get("user"), web.getresponse().read())
                print(one.status()["disk"], two.status()["disk"], one.status()["conditions"])
        with Node(listen=None, path=sys.argv[1]) as later:
            print(later["user"])
    """
    assert on_windows(script, tmp_path) == (["9000000", "b'Ada' b'Ada'", "saving standby []", "Ada"], "")


@pytest.mark.slow
def test_on_windows_each_feature_that_needs_unix_sockets_says_so_once():
    script = """
        from crdtcache.cli.commands import main
        with Node(listen="127.0.0.1:0", one_copy_per_host=True) as node:
            node["a"] = 1
            print(node["a"], len(node.status()["conditions"]))
        print([main(words.split()) for words in ("nodes", "status", "keys", "get a", "watch", "top")])
    """
    lines, log = on_windows(script)
    assert lines == ["1 1", "[1, 1, 1, 1, 1, 1]"]
    assert [("needs Unix sockets" in line and "Windows" in line) for line in log.splitlines()] == [True] * 7


def test_on_windows_ctrl_c_reaches_no_child_of_the_demo(monkeypatch):
    monkeypatch.setattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 512, raising=False)
    assert platforms.apart_from_terminal() == {"creationflags": 512}


def test_on_macos_entries_expire_while_the_lid_is_closed(monkeypatch):
    asleep_ns, read, wall = 0, time.clock_gettime_ns, time.time_ns
    uptime = 99
    monkeypatch.delattr(time, "CLOCK_BOOTTIME")
    monkeypatch.setattr(time, "CLOCK_UPTIME_RAW", uptime, raising=False)
    monkeypatch.setattr(time, "time_ns", lambda: wall() + asleep_ns)
    monkeypatch.setattr(
        time, "clock_gettime_ns", lambda clock: read(time.CLOCK_MONOTONIC) + asleep_ns * (clock != uptime)
    )
    with Node(listen="127.0.0.1:0") as peer, Node([peer.status()["address"]], listen="127.0.0.1:0") as node:
        eventually(
            lambda: node._assembly.roles.replica.correction.holds
        )  # a jump of the wall clock alone is not believed now
        node.set("brief", 1, ttl=60)
        node.set("lasting", 1, ttl="2h")
        with peer._assembly.state.lock:  # it cannot confirm the time
            asleep_ns = 3_600 * 10**9
            assert (node.get("brief"), node.get("lasting")) == (None, 1)


def test_on_macos_a_commit_empties_the_cache_of_the_drive(tmp_path):
    with ChangeLogFile(tmp_path, "test", threading.RLock()) as database:
        assert database._run("PRAGMA fullfsync") == [(1,)]


def test_no_other_module_asks_for_the_system():
    asks = re.compile(r"sys\.platform|os\.name\b|platform\.system|os\.gete?uid|import (fcntl|resource|msvcrt|pwd)\b")
    found = [
        path.relative_to(TOP).as_posix() for path in TOP.glob("crdtcache/**/*.py") if asks.search(path.read_text())
    ]
    assert found == ["crdtcache/process/platforms.py"]


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="no clock tells of suspensions here")
def test_entries_that_expired_while_the_machine_was_suspended_are_gone_at_once(monkeypatch):
    """They were served until a peer had confirmed the time: for an hour or more, if the last peer had just died."""
    hour_ns, boot, wall = 3_600_000_000_000, time.clock_gettime_ns, time.time_ns
    with Node(listen="127.0.0.1:0") as peer, Node([peer.status()["address"]], listen="127.0.0.1:0") as node:
        assert node.wait_ready()
        eventually(lambda: node._assembly.roles.replica.correction.holds)
        node.set("brief", 1, ttl=60)
        node["lasting"] = 1
        assert node.wait_replicated(timeout=60).ok  # or these writes would have waited for an hour
        stall(peer, lambda: time.sleep(1))  # it does not answer for a moment
        suspended = {time.CLOCK_BOOTTIME: hour_ns}
        monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: boot(clock) + suspended.get(clock, 0))
        monkeypatch.setattr(time, "time_ns", lambda: wall() + hour_ns)
        assert node.get("brief") is None
        assert node["lasting"] == 1
        assert node.status()["conditions"] == []
