"""A host joins its cluster although nothing has used its cache, so that it gets the log-outs of the others."""

import os
import re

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

LOG = """
    import logging, sys
    logging.basicConfig(stream=sys.stdout)
"""

REPORT = """
    from crdtcache.contrib._shared.first_use import adapted_nodes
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


@pytest.mark.sampled
@each_adapter
def test_it_joins_without_a_call_of_the_cache(application):
    assert script(application + REPORT) == "1\n"


@pytest.mark.sampled
@each_adapter
def test_a_node_that_cannot_start_says_why_and_fails_nothing_that_does_not_use_it(application, monkeypatch):
    monkeypatch.setenv("CRDTCACHE_LISTEN", "0.0.0.0:0")  # which is refused without a secret
    printed = script(LOG + application + REPORT)
    assert len(re.findall("WARNING.*cannot start.*secret", printed)) == 1
    assert printed.endswith("\nFalse\n")


def test_django_says_why_an_alias_gives_no_node(monkeypatch):
    monkeypatch.setenv("CRDTCACHE_MAXSIZE", "many")
    application = DJANGO.replace("backends.cache", "backends.signed_cookies")
    assert re.match("WARNING.*cannot start.*many", script(LOG + "    import crdtcache.contrib.django" + application))


def test_an_unready_node_does_not_trust_a_session_from_its_old_disk(tmp_path):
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


@pytest.mark.long
def test_each_simulated_process_of_django_joins_in_each_run(tmp_path, monkeypatch):
    (tmp_path / "quiet.py").write_text("from django.core.wsgi import get_wsgi_application")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    runs = """
    from crdtcache.contrib._shared.first_use import adapted_nodes
    from crdtcache.testing import Simulation
    settings.ALLOWED_HOSTS = ["*"]
    def visit(web):
        assert web.get("/health").text == "ok"
        return sum(node.running for node in adapted_nodes())
    for _ in range(2):
        with Simulation("quiet:get_wsgi_application()", 2) as sim:
            print([sim.call(visit, at=host) for host in sim.hosts])
    """
    assert script(DJANGO + runs) == "[1, 1]\n" * 2
