"""The probe passes only when all caches of the process are ready, and leaves other requests alone."""

from __future__ import annotations

import pytest
import trio

from crdtcache import ConfigError, Node
from crdtcache.contrib import probe
from crdtcache.contrib.probe import ProbeASGI, ProbeWSGI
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
    monkeypatch.setattr(probe, "adapted_nodes", lambda: nodes)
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


def test_it_finds_the_node_of_fastapis_lifespan_behind_a_proxy():
    with Node(listen=None, control=False) as node:
        assert asgi("/readyz", {"crdtcache": node}, root="/shop") == asgi("/readyz", node=node) == 200


def test_a_path_without_a_slash_is_refused():
    with pytest.raises(ConfigError, match="begins with a slash"):
        wsgi("/", path="readyz")
