"""Reloaded code: whatever loads an application again, one node of it goes on running."""

from __future__ import annotations

import importlib
import os
import signal
import subprocess
import sys

import pytest

from crdtcache import Node
from tests.waiting import eventually

SERVICE = """
import os
from crdtcache import Node

cache = Node([{address!r}], name=str(os.getpid()), listen="127.0.0.1:0", cluster="reloads").start()
others = [Node(listen="127.0.0.1:0", cluster="others").start() for _ in range(2)]

@cache.cached
def double(number):
    return 2 * number
"""

FLASK = """
from flask import Flask

app = Flask(__name__)
if __name__ == "__main__":
    app.run(debug=True, port=0)
"""

THREADS = """
import gc, os, threading, time
from crdtcache.process import reloads

class Cycle:
    def __init__(self):
        self.me = self

    def __del__(self):
        time.sleep(0)

def look():
    while True:
        Cycle()
        reloads._only_restarts()
        time.sleep(0)

gc.set_threshold(3)
threading.Thread(target=look, daemon=True).start()
for _ in range(200):
    threads = [threading.Thread(target=time.sleep, args=(0.0001,)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
os._exit(0)
"""

UVICORN = """
import uvicorn

async def app(scope, receive, send):
    ...

if __name__ == "__main__":
    uvicorn.run("service:app", reload=True, port=0, log_level="warning")
"""


@pytest.fixture
def hub():
    with Node(listen="127.0.0.1:0", cluster="reloads") as node:
        yield node


def test_a_module_that_is_loaded_again_closes_its_former_nodes(tmp_path, monkeypatch, hub):
    (tmp_path / "shop.py").write_text(SERVICE.format(address=hub.status()["address"]))
    monkeypatch.syspath_prepend(tmp_path)
    shop = importlib.import_module("shop")
    first = [shop.cache, *shop.others]
    assert all(node.running for node in first)  # those that a loop has made, too
    importlib.reload(shop)
    try:
        assert not any(node.running for node in first)
        assert all(node.running for node in (shop.cache, *shop.others))
        assert shop.double(2) == 4
    finally:
        for node in (shop.cache, *shop.others):
            node.close()
        del sys.modules["shop"]


@pytest.mark.parametrize("server", [FLASK, UVICORN], ids=["flask", "uvicorn"])
def test_the_process_that_restarts_a_development_server_has_no_node(tmp_path, hub, server):
    (tmp_path / "service.py").write_text(SERVICE.format(address=hub.status()["address"]) + server)
    command = [sys.executable, "service.py"]
    process = subprocess.Popen(command, cwd=tmp_path, stdout=-3, stderr=-3, start_new_session=True)
    try:
        eventually(lambda: len(connected(hub)) == 1 and connected(hub) != [str(process.pid)])
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def test_a_process_that_is_watched_goes_on_while_threads_begin_and_garbage_is_collected():
    assert subprocess.run([sys.executable, "-c", THREADS], timeout=60, check=False).returncode == 0


def connected(node: Node) -> list[str]:
    return [peer.name for peer in node.peers if peer.connected]


def test_a_node_made_by_a_function_is_never_a_former_one():
    nodes = [Node(listen="127.0.0.1:0").start() for _ in range(2)]
    assert all(node.running for node in nodes)
    for node in nodes:
        node.close()
