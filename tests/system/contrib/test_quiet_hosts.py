"""A host joins its cluster although nothing has used its cache, so that it gets the log-outs of the others."""

from __future__ import annotations

import pytest

from crdtcache import NoAnswer, Node
from crdtcache.contrib.sessions import Sessions
from tests.ports import free_port
from tests.system.contrib.support import script

FLASK = """
    from flask import Flask
    from flask_caching import Cache
    app = Flask("shop")
    Cache(app, config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache"})
    app.add_url_rule("/health", "health", lambda: "ok")
    assert app.test_client().get("/health").text == "ok"
"""

DJANGO = """
    import django
    from django.conf import settings
    from django.http import HttpResponse
    from django.test import Client
    from django.urls import path
    settings.configure(
        CACHES={"default": {"BACKEND": "crdtcache.contrib.django.CrdtCache"}},
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        ROOT_URLCONF="__main__",
    )
    django.setup()
    urlpatterns = [path("health", lambda request: HttpResponse("ok"))]
    assert Client().get("/health").content == b"ok"
"""

DOGPILE = """
    from dogpile.cache import make_region
    make_region().configure("crdtcache")
"""

LIMITS = """
    from crdtcache.contrib.limits import CrdtStorage
    CrdtStorage("crdtcache://")
"""

REPORT = """
    from crdtcache.contrib.first_use import adapted_nodes
    [node] = adapted_nodes()
    print(node.running and node.wait_ready(30) and node["known"])
"""

each_adapter = pytest.mark.parametrize(
    "application", [FLASK, DJANGO, DOGPILE, LIMITS], ids=["flask", "django", "dogpile", "limits"]
)


@pytest.fixture(autouse=True)
def _peer(monkeypatch):
    with Node(listen="127.0.0.1:0") as peer:
        peer["known"] = 1
        monkeypatch.setenv("CRDTCACHE_PEERS", peer.status()["address"])
        monkeypatch.setenv("CRDTCACHE_LISTEN", "127.0.0.1:0")
        yield


@each_adapter
def test_it_joins_without_a_call_of_the_cache(application):
    assert script(application + REPORT) == "1\n"


@each_adapter
def test_a_node_that_cannot_start_fails_nothing_that_does_not_use_it(application, monkeypatch):
    monkeypatch.setenv("CRDTCACHE_LISTEN", "0.0.0.0:0")  # which is refused without a secret
    assert script(application + REPORT) == "False\n"


def test_an_unready_node_does_not_vouch_for_a_session_from_its_old_disk(tmp_path):
    with Node(listen="127.0.0.1:0") as other:
        address = other.status()["address"]
        with Node(address, listen=None, path=tmp_path) as host:
            assert host.wait_ready(30)
            ended, kept = map(Sessions(host).log_in, ["ada", "bob"])
            host["page"] = "text"
        Sessions(other).log_out(ended)

        with Node(f"127.0.0.1:{free_port()}", listen=None, path=tmp_path, join_timeout="1d") as cut_off:
            assert cut_off.fetch("page") == "text"
            with pytest.raises(NoAnswer):
                Sessions(cut_off, outage_timeout=0.2).get(ended)

        with Node(address, listen=None, path=tmp_path) as host:
            assert Sessions(host).get(ended) is None
            assert Sessions(host).get(kept) == {"user": "bob"}
