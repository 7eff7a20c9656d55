"""A laptop needs no tricks: entries outlast a reload, and a private cache works in tests that forbid sockets."""

import os
import secrets
import signal
import subprocess
import sys
import time
import urllib.request
from contextlib import suppress

import pytest

from crdtcache.config.resolution import resolve
from tests.ports import free_port
from tests.waiting import eventually

SHARED = """
import os, crdtcache
from crdtcache.timeouts import TIMEOUTS

TIMEOUTS.upstream_ns = TIMEOUTS.upstream_in_loop_ns = 60 * 10**9  # on a busy machine, a late answer would be a miss
cache = crdtcache.connect()

def visit():
    return f"{os.getpid()} {cache.setdefault('first', os.getpid())}"
"""

APPS = {
    "flask": """
import flask
app = flask.Flask(__name__)
app.get("/")(visit)
""",
    "uvicorn": """
import starlette.responses
async def app(scope, receive, send):
    await starlette.responses.PlainTextResponse(visit())(scope, receive, send)
""",
    "django": """
from django.http import HttpResponse
from django.urls import path
SECRET_KEY, DEBUG, ROOT_URLCONF = "tests only", True, "shop"
urlpatterns = [path("", lambda _: HttpResponse(visit()))]
""",
}
COMMANDS = {
    "flask": "flask --app shop --debug run --port {}",
    "uvicorn": "uvicorn shop:app --reload --lifespan off --port {}",
    "django": "django runserver --settings shop 127.0.0.1:{}",
}


@pytest.mark.parametrize(
    "server", ["uvicorn", pytest.param("flask", marks=pytest.mark.long), pytest.param("django", marks=pytest.mark.long)]
)
def test_the_entries_outlast_a_reload_of_a_development_server(tmp_path, server):
    source = tmp_path / "shop.py"
    source.write_text(SHARED + APPS[server])
    port = free_port()
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    visits = []

    def answers(but):
        with suppress(OSError), browser.open(f"http://127.0.0.1:{port}/", timeout=60) as answer:
            visits.append(answer.read().decode().split())
            if visits[-1][0] != but:
                return True
            source.write_text(source.read_text() + "# edited\n")
            time.sleep(2)  # a reloader polls each second, and may not have begun to watch
        return False

    command = [sys.executable, "-m", *COMMANDS[server].format(port).split()]
    variables = {**os.environ, "CRDTCACHE_URL": f"crdtcache:///shop{secrets.token_hex(4)}"}
    process = subprocess.Popen(command, cwd=tmp_path, env=variables, start_new_session=True)
    try:
        eventually(lambda: answers(but=None), 120)
        first = visits[0][0]
        eventually(lambda: answers(but=first), 120)
        assert visits[-1][1] == first
    finally:
        os.killpg(process.pid, signal.SIGINT)
        process.wait(60)


@pytest.mark.parametrize(
    ("url", "sharing"),
    [
        ("crdtcache:///shop", "process"),
        ("crdtcache:///shop?one_copy_per_host=false", False),
        ("crdtcache:///shop?path=cache&durability=safe", None),
        ("crdtcache://localhost:7000/shop", None),
    ],
)
def test_a_reloader_changes_only_the_plain_url_of_a_laptop(monkeypatch, url, sharing):
    monkeypatch.setenv("RUN_MAIN", "true")
    assert resolve(url, {}).arguments.get("one_copy_per_host") == sharing


WITHOUT_SOCKETS = """
import socket, crdtcache

class Forbidden(socket.socket):
    def __new__(cls, *args, **kwargs):
        raise RuntimeError("no sockets")

socket.socket = Forbidden
cache = crdtcache.Node(listen=None).start()
double = cache.cached(lambda number: 2 * number)
double(1)
double.cache_clear()
print(cache.wait_ready(0), cache.wait_ready(0, min_peers=1), cache.fetch("absent", 7), len(cache))
"""


def test_a_private_cache_is_ready_at_once_without_sockets():
    assert subprocess.check_output([sys.executable, "-c", WITHOUT_SOCKETS], text=True, timeout=60) == "True False 7 0\n"
