"""A laptop needs no tricks: a reload ends only results, and a private cache works in tests that forbid sockets."""

import asyncio
import os
import secrets
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest

from crdtcache import Node
from crdtcache.config.resolution import resolve
from crdtcache.contrib.sessions import Sessions
from crdtcache.process import socket_folder
from tests.ports import free_port
from tests.waiting import eventually

SHARED = """
import os, crdtcache
from crdtcache.timeouts import TIMEOUTS

TIMEOUTS.upstream_ns = TIMEOUTS.upstream_in_loop_ns = 60 * 10**9  # on a busy machine, a late answer would be a miss
cache = crdtcache.connect()

@cache.cached(key="code")
def code():
    return os.getpid()

def visit():
    return f"{os.getpid()} {cache.setdefault('first', os.getpid())} {code()}"
"""

APPS = {
    "flask": """
import flask
app = flask.Flask(__name__)
import flask_caching
pages = flask_caching.Cache(app, config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache"})
app.get("/")(pages.cached(3_600)(pages.memoize(3_600)(visit)))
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
CACHES = {"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache"}}

def page(request):
    from django.views.decorators.cache import cache_page

    return cache_page(3_600)(lambda _: HttpResponse(visit()))(request)

urlpatterns = [path("", page)]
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
def test_a_reload_of_a_development_server_ends_results_and_pages_and_keeps_other_entries(tmp_path, server):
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
        assert visits[-1] == [visits[-1][0], first, visits[-1][0]]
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


@pytest.mark.parametrize("fault", ["long", "open to others"])
def test_a_reloader_does_without_a_replica_process_if_tmpdir_cannot_have_its_socket(monkeypatch, caplog, fault):
    with tempfile.TemporaryDirectory() as short:
        folder = Path(short, "x" * (80 if fault == "long" else 1))
        folder.mkdir()
        monkeypatch.setattr(tempfile, "tempdir", str(folder))
        monkeypatch.setenv("RUN_MAIN", "true")
        socket_folder.own_directory().chmod(0o700 if fault == "long" else 0o777)
        with resolve(f"crdtcache:///shop{secrets.token_hex(4)}", {}).build(Node) as cache:
            assert cache.setdefault("greeting", "hello") == "hello"
    assert "each reload of this server will empty the cache" in caplog.text


def results_of(cache, word):
    """What each kind of cached function returns, if its code returns `word`."""

    async def in_a_loop(number):
        return word

    plain = cache.cached(key="plain:{number}", ignore=["word"])(lambda number: word)
    return [
        plain(1),
        cache.cached(key=lambda number: ("made", number))(lambda number: word)(1),
        cache.cached(key="stale:{number}", ignore=["word"], ttl=60, stale_ttl=60, tags=["books"])(lambda number: word)(
            1
        ),
        cache.cached_many(key="many:{numbers}", ignore=["word"])(lambda numbers: dict.fromkeys(numbers, word))([1])[1],
        asyncio.run(cache.cached(key="async:{number}", ignore=["word"])(in_a_loop)(1)),
        plain.peek(1),
    ]


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("crdtcache:///{name}", "new"),
        ("crdtcache:///{name}?one_copy_per_host=false", "new"),
        ("crdtcache:///{name}?preset=production", "old"),
        ("crdtcache://localhost:{port}/{name}?listen=localhost:{port}", "old"),
    ],
)
def test_a_restart_ends_the_results_only_in_the_cache_of_a_laptop(monkeypatch, url, shown):
    url = url.format(name=f"shop{secrets.token_hex(4)}", port=free_port())
    with resolve(url, {}).build(Node) as other:
        assert other.wait_ready(60)
        assert set(results_of(other, "old")) == {"old"}
        token = Sessions(other).log_in(7)
        other.get_or_set("code", lambda: "old")
        assert other.wait_replicated(to="region", timeout=60).ok
        time.sleep(0.002)
        monkeypatch.setenv("RUN_MAIN", "true")
        with resolve(url, {}).build(Node) as reloaded:
            assert reloaded.wait_ready(60)
            assert set(results_of(reloaded, "new")) == {shown}
            assert set(results_of(reloaded, "a further run")) == {shown}
            assert Sessions(reloaded).get(token) == {"user": 7}
            assert reloaded.get_or_set("code", lambda: "new") == "old"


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
print(cache.wait_ready(0), cache.wait_ready(0, min_peers=1), cache.fetch("absent", 7), len(list(cache)))
"""


def test_a_private_cache_is_ready_at_once_without_sockets():
    assert subprocess.check_output([sys.executable, "-c", WITHOUT_SOCKETS], text=True, timeout=60) == "True False 7 0\n"
