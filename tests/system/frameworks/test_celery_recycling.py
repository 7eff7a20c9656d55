"""Celery replaces a child after each task, and the child ends by `os._exit`. Its node started at its first use."""

import os
import subprocess
import sys

import pytest

from crdtcache import Node
from crdtcache.process.wait import wait_until
from tests.system.frameworks.stage import TOP, Host
from tests.system.frameworks.test_celery import AS_ROOT
from tests.waiting import eventually

APP = "tests.system.frameworks.app_celery_django"
WORKER = ("celery", "-A", APP, "worker", "-c", "2", "--max-tasks-per-child", "1", "-l", "error", "--without-mingle")


@pytest.mark.long
@pytest.mark.slow
def test_each_child_delivers_its_writes_and_leaves(tmp_path):
    tasks = f"from {APP} import render; render.delay(0); render.delay(1)"
    subprocess.run(
        [sys.executable, "-c", tasks], cwd=TOP, env={**os.environ, "TASKS": str(tmp_path)}, timeout=60, check=True
    )
    (children := tmp_path / "children").mkdir()
    variables = {"TASKS": str(tmp_path), "CRDTCACHE_CLUSTER": "default", "PYTHONWARNINGS": AS_ROOT}
    with (
        Node(listen="127.0.0.1:0") as web,
        Host(WORKER, peers=web.status()["address"], folder=tmp_path, **variables) as host,
    ):
        assert wait_until(lambda: [peer.standing for peer in web.peers] == ["left"] * 2, 60), (web.peers, host.said())
        eventually(lambda: all(web.get(f":1:report:{item}") == "x" * 1_000_000 for item in (0, 1)))
        # Both have ended, and are replaced. A Ctrl-C in the middle of that has left Celery waiting for ever.
        assert wait_until(lambda: len([*children.iterdir()]) == 4, 60), host.said()
        host.stop()
