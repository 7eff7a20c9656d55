"""The one line for web apps gives the probe, read-your-writes and the scope of a request, in each framework."""

import asyncio
import subprocess
import sys
from pathlib import Path

import flask
import pytest

from crdtcache import Node
from crdtcache.contrib.middleware import CrdtCacheASGI, CrdtCacheWSGI
from crdtcache.process import request_scope
from crdtcache.testing import Simulation, sleep
from tests.extras import needed

SERVICES = Path(__file__).with_name("one_line")
SITE = {"Host": "shop.example"}


def ask(web, method, path, headers=SITE):
    return web.request(method, path, headers=headers)


def check_two_users_on_two_hosts(service, views=("name",), **options):
    with Simulation(service, 2, **options) as sim:
        one, other = sim.hosts
        for host in sim.hosts:
            sim.call(ask, "GET", "/readyz", at=host)  # in Django, this loads the views, which start the node
        sleep(5)
        for host in sim.hosts:
            probe = sim.call(ask, "GET", "/readyz", {"Host": "10.0.0.1"}, at=host)
            assert (probe.status_code, probe.text) == (200, "ready\n")
        sim.fault("delay", other, 60, by=0.01)
        for turn, view in enumerate(3 * views):
            for user, writer, reader in ("ada", one, other), ("bob", other, one):
                sim.call(ask, "PUT", f"/{view}/{user}/{user}{turn}", at=writer)
                assert sim.call(ask, "GET", f"/name/{user}", at=reader).text == f"{user}{turn}"
        began = sim.now
        sim.call(ask, "GET", "/name/ada", at=one)
        assert sim.now - began < 0.005, "a request that writes nothing waits for nobody"


@pytest.mark.parametrize("framework", ["flask", "fastapi", "starlette"])
def test_the_next_request_sees_a_write_on_the_other_host(framework, monkeypatch):
    monkeypatch.syspath_prepend(SERVICES)
    check_two_users_on_two_hosts(f"line_{framework}:app")


def run(program):
    """Django's settings belong to the process, so a site needs one of its own."""
    needed("django")
    start = f"import sys; sys.path.insert(0, {str(SERVICES)!r})\n"
    done = subprocess.run([sys.executable, "-c", start + program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.sampled
@pytest.mark.parametrize("app", ["app", "asgi"])
def test_the_same_holds_for_django(app):
    run(
        "from tests.system.contrib.test_one_line import check_two_users_on_two_hosts as check\n"
        f"check('line_django:{app}', ('name', 'stream'), modules=['line_django', 'line_django_views'])"
    )


def test_django_leaves_a_file_to_the_server():
    run(
        "import io, line_django\n"
        "from django.http import FileResponse, HttpRequest\n"
        "from crdtcache.contrib.django import CrdtCacheMiddleware\n"
        "file = io.BytesIO(b'a line')\n"
        "assert CrdtCacheMiddleware(lambda _: FileResponse(file))(HttpRequest()).file_to_stream is file"
    )


def test_djangos_probe_loads_the_views_and_mails_no_error():
    said = run(
        "import logging, os, line_django\n"
        "from django.test import Client\n"
        "from tests.ports import free_port\n"
        "os.environ.update(CRDTCACHE_PEERS=f'127.0.0.1:{free_port()}', CRDTCACHE_LISTEN='off')\n"
        "logging.getLogger('django.request').addHandler(logging.StreamHandler(sys.stdout))\n"
        "answer = Client().get('/readyz')\n"
        "print(answer.status_code, answer.text)"
    )
    assert said.strip() == "503 not ready: `crdtcache status` says why"


def test_a_flask_request_has_one_scope_from_the_middleware_to_the_view():
    app, seen = flask.Flask(__name__), []
    app.before_request(lambda: seen.append(request_scope.current()))
    app.get("/inner", endpoint="inner")(lambda: "")

    @app.get("/")
    def outer():
        app.test_client().get("/inner")
        seen.append(request_scope.current())
        return ""

    for wsgi_app in app.wsgi_app, CrdtCacheWSGI(app.wsgi_app, Node(listen=None)):
        app.wsgi_app = wsgi_app
        app.test_client().get("/")
        before, nested, after = seen
        assert before is after
        assert None is not nested is not before
        assert (before.is_over, nested.is_over, request_scope.current()) == (True, True, None)
        seen.clear()


def test_a_request_in_the_context_of_an_unfinished_one_has_a_scope_of_its_own():
    seen = []

    async def app(scope, _receive, _send):
        seen.append(request_scope.current())
        if scope["path"] == "/first":  # as a server that reads the next request while a background task runs
            await asyncio.create_task(line({"type": "http", "path": "/second"}, None, None))

    line = CrdtCacheASGI(app, Node(listen=None))
    asyncio.run(line({"type": "http", "path": "/first"}, None, None))
    assert len(set(seen) - {None}) == 2
