"""Reloaded code: whatever loads an application again, one node of it goes on running."""

import importlib
import os
import signal
import subprocess
import sys
import time
import weakref

import pytest
import uvicorn

from crdtcache import Node
from crdtcache.process import reloads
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

DJANGO = """
from django.utils.autoreload import run_with_reloader
from django.conf import settings
import django, threading

settings.configure()
django.setup()
run_with_reloader(threading.Event().wait)
"""

PRODUCTION = """
import faulthandler, sys, time
import django.utils.autoreload
from crdtcache import Node

looks = []
faulthandler.dump_traceback = sys._current_frames = lambda *_: looks.append("at the stacks")
with Node(listen=None) as node:
    time.sleep(0.5)
    print(node.running, looks)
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


@pytest.mark.parametrize("server", [FLASK, DJANGO, UVICORN], ids=["flask", "django", "uvicorn"])
def test_the_process_that_restarts_a_development_server_has_no_node(tmp_path, hub, server):
    (tmp_path / "service.py").write_text(SERVICE.format(address=hub.status()["address"]) + server)
    command = [sys.executable, "service.py"]
    process = subprocess.Popen(command, cwd=tmp_path, stdout=-3, stderr=-3, start_new_session=True)
    try:
        eventually(lambda: len(connected(hub)) == 1 and connected(hub) != [str(process.pid)])
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def test_a_production_process_keeps_its_node_and_dumps_no_stacks():
    assert subprocess.check_output([sys.executable, "-c", PRODUCTION], text=True, timeout=60) == "True []\n"


def test_a_process_that_serves_stops_watching_for_a_reloader(monkeypatch, hub):
    server = uvicorn.Server(uvicorn.Config("service:app", log_config=None))
    monkeypatch.setattr(signal, "getsignal", lambda _: server.handle_exit)
    began = time.monotonic()
    reloads._watch(weakref.ref(hub))
    assert time.monotonic() - began < 15
    assert hub.running


def connected(node: Node) -> list[str]:
    return [peer.name for peer in node.peers if peer.connected]


def test_a_node_made_by_a_function_is_never_a_former_one():
    nodes = [Node(listen="127.0.0.1:0").start() for _ in range(2)]
    assert all(node.running for node in nodes)
    for node in nodes:
        node.close()
