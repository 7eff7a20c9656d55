"""The whole demo, for real: a short run holds and says so in JSON, and Ctrl-C leaves nothing behind."""

import json
import os
import pty
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
import trio

from crdtcache.demo.processes import ChildGone
from crdtcache.demo.run import _until_done_or_signalled

ROOT = Path(__file__).resolve().parents[3]


def environment():
    return {**os.environ, "PYTHONPATH": str(ROOT), "TERM": "xterm"}


def descendants(pid):
    """The pids of the children of `pid`, by what ps says."""
    listed = subprocess.run(["ps", "-A", "-o", "pid=,ppid="], capture_output=True, text=True, check=True).stdout
    return [int(child) for child, parent in (line.split() for line in listed.splitlines()) if int(parent) == pid]


def alive(pid):
    """Running; a zombie that its new parent has not reaped is not."""
    listed = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, text=True, check=False).stdout
    return bool(listed.strip()) and not listed.strip().startswith("Z")


@pytest.mark.long  # CI begins with the README's whole demo
def test_a_short_run_holds(tmp_path):
    # The demo must not import modules from the current directory.
    (tmp_path / "json.py").write_text("raise SystemExit('imported from the current directory')\n")
    before = sorted(tmp_path.iterdir())
    done = subprocess.run(
        [sys.executable, "-P", "-m", "crdtcache", "demo", "--seconds", "15", "--json"],
        cwd=tmp_path,
        env=environment(),
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert sorted(tmp_path.iterdir()) == before
    assert "everything holds" in done.stderr
    assert "requests so far" not in done.stderr.partition("writing has stopped")[2]
    document = json.loads(done.stdout)
    assert document["ok"] is True
    checks = document["checks"]
    assert " ".join(checks) == "cut converge conflicts deletes rejoin lost digests slow full deploy"
    assert checks["slow"]["values_seconds"] > 3.8  # what the throttled link needs
    assert all(check["ok"] for check in checks.values())
    assert checks["lost"]["lost"] == 0
    assert checks["lost"]["writes"] > 200
    assert checks["conflicts"]["keys"] >= 24
    assert checks["deletes"]["of_cut"] >= 24
    assert len(document["services"]) == 6
    assert len(set(checks["digests"]["digests"].values())) == 1
    assert checks["full"]["evicted"] > 6 * 1_200
    assert done.stderr.count("hot keys stayed: 0 of") == 2
    assert document["traffic"]["hits"] > 0
    assert document["traffic"]["shared"] > 0
    assert document["traffic"]["saved_us"] > 0
    assert document["traffic"]["session_misses"] == 0
    assert "cut off: 0 connections" not in done.stderr
    assert len(document["write_to_visible_ms"]) == 9
    for row in document["write_to_visible_ms"]:
        assert row["samples"] > 0
        assert row["p50"] >= row["one_way_ms"] - 0.5  # nothing is faster than the relay lets it be


@pytest.mark.slow
def test_ctrl_c_leaves_no_process(tmp_path):
    ours, theirs = pty.openpty()
    demo = subprocess.Popen(
        [sys.executable, "-m", "crdtcache", "demo", "--regions", "eu,us", "--nodes", "1"],
        cwd=tmp_path,
        env=environment(),
        stdout=theirs,
        stderr=theirs,
        stdin=subprocess.DEVNULL,
    )
    os.close(theirs)
    try:
        shown = b""
        while b"processes are connected" not in shown:
            shown += os.read(ours, 65_536)
        children = descendants(demo.pid)
        assert len(children) >= 2  # the services; a short-lived child may be among them
        demo.send_signal(signal.SIGINT)
        while True:
            try:
                chunk = os.read(ours, 65_536)
            except OSError:  # the other end is closed
                break
            if not chunk:
                break
            shown += chunk
        assert demo.wait(60) == 130, shown[-2_000:]
    finally:
        demo.kill()
        demo.wait()
        os.close(ours)
    assert b"Traceback" not in shown
    deadline = time.monotonic() + 30
    while left := [pid for pid in children if alive(pid)]:
        assert time.monotonic() < deadline, left
        time.sleep(0.05)
    assert not list(tmp_path.iterdir())


def test_a_command_that_ctrl_c_cuts_off_is_no_failure():
    class Sending:
        async def run(self):
            signal.raise_signal(signal.SIGINT)
            try:
                await trio.sleep(60)
            finally:
                raise ChildGone("eu-1 is gone")

    assert trio.run(_until_done_or_signalled, Sending()) == signal.SIGINT


@pytest.mark.long
@pytest.mark.slow
def test_a_reader_that_leaves_ends_the_demo_without_a_traceback(tmp_path):
    demo = subprocess.Popen(
        [sys.executable, "-m", "crdtcache", "demo", "--regions", "eu,us", "--nodes", "1"],
        cwd=tmp_path,
        env=environment(),
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    demo.stdout.readline()
    demo.stdout.close()
    complaint = demo.stderr.read()
    assert demo.wait(30) == 1
    assert complaint == ""
    demo.stderr.close()
