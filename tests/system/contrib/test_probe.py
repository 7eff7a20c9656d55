"""The probe passes only when all caches of the process are ready, and leaves other requests alone."""

import os
import re
import shutil
import subprocess
import sys
import threading
from wsgiref.simple_server import make_server

import pytest
import trio

from crdtcache import ConfigError, Node
from crdtcache.cli import recipes
from crdtcache.contrib._shared import first_use
from crdtcache.contrib._shared.internals import started_nodes
from crdtcache.contrib.probe import ProbeASGI, ProbeWSGI
from tests.extras import needed
from tests.ports import free_port
from tests.waiting import eventually


def wsgi(path, /, **options):
    statuses = []
    app = ProbeWSGI(lambda _environ, start: start("404 Not Found", []) or [], **options)
    app({"PATH_INFO": path}, lambda status, _headers: statuses.append(int(status[:3])))
    return statuses[0]


def asgi(path, /, state=None, root="", **options):
    sent = []

    async def inner(_scope, _receive, send):
        await send({"status": 404})

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "path": root + path, "root_path": root, "state": state or {}}
    trio.run(ProbeASGI(inner, **options), scope, None, send)
    return sent[0]["status"]


@pytest.fixture(autouse=True)
def adapted(monkeypatch):
    nodes = []
    monkeypatch.delitem(sys.modules, "crdtcache.contrib._django.aliases", raising=False)  # of other tests
    monkeypatch.setattr(first_use, "adapted_nodes", lambda: [*nodes])
    earlier = started_nodes()
    monkeypatch.setattr(first_use, "started_nodes", lambda: [n for n in started_nodes() if n not in earlier])
    yield nodes
    for node in nodes:
        node.close(1)


@pytest.mark.parametrize("get", [wsgi, asgi])
def test_it_waits_for_the_second_cluster_too(get, adapted):
    assert (get("/readyz"), get("/")) == (503, 404)
    adapted.append(Node(listen=None, control=False).start())
    assert (get("/readyz"), get("/readyz", path="/up"), get("/up", path="/up")) == (200, 404, 200)
    address = f"127.0.0.1:{free_port()}"
    with Node(listen=address, cluster="sessions", control=False) as old:
        old["session"] = "Ada"
        adapted.append(new := Node(listen=None, peers=[address], cluster="sessions", control=False))
        assert get("/readyz") == 503
        eventually(lambda: get("/readyz") == 200)  # the probe has started the node, which waited for its first use
        assert new["session"] == "Ada"


@pytest.mark.parametrize("get", [wsgi, asgi])
def test_it_finds_a_plain_node_while_that_runs(get):
    with Node(listen=None, control=False):
        assert get("/readyz") == 200
    assert get("/readyz") == 503


def test_it_finds_the_node_of_fastapis_lifespan_behind_a_proxy():
    with Node(listen=None, control=False) as node:
        assert asgi("/readyz", {"crdtcache": node}, root="/shop") == asgi("/readyz", node=node) == 200


def test_a_path_without_a_slash_is_refused():
    with pytest.raises(ConfigError, match="begins with a slash"):
        wsgi("/", path="readyz")


@pytest.mark.slow
@pytest.mark.parametrize(("options", "status"), [({}, "200"), ({"maxsize": "many"}, "503")])
def test_an_alias_of_django_with_wrong_settings_fails_it(options, status):
    needed("django")
    site = f"""if True:
        from django.conf import settings
        from django.core.cache import cache
        from crdtcache.contrib.probe import ProbeWSGI
        ours = {{"BACKEND": "crdtcache.contrib.django.CrdtCache"}}
        second = {{**ours, "LOCATION": "crdtcache:///sessions?listen=none", "OPTIONS": {options}}}
        settings.configure(SECRET_KEY="k" * 50, CACHES={{"default": ours, "sessions": second}})
        cache.get("start")
        ProbeWSGI(None)({{"PATH_INFO": "/readyz"}}, lambda status, _: print(status))
    """
    clean = {name: text for name, text in os.environ.items() if not name.startswith("CRDTCACHE_")}
    done = subprocess.run([sys.executable, "-c", site], env=clean, capture_output=True, text=True, check=True)
    assert done.stdout.startswith(status)


@pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")
def test_the_health_check_of_compose_follows_the_probe(adapted):
    service = recipes.ServiceFacts("shop", [], 7000, "/data", 1_000_000, 1_000_000)
    [script] = re.findall(r"\[CMD, bash, -c, '(.*)']", recipes.compose(service))
    with make_server("127.0.0.1", 0, ProbeWSGI(None)) as server:

        def check():
            threading.Thread(target=server.handle_request, daemon=True).start()
            command = ["bash", "-c", script.replace("8000", str(server.server_port))]
            return subprocess.run(command, timeout=60, check=False).returncode

        assert check() == 1
        adapted.append(Node(listen=None, control=False).start())
        assert check() == 0
