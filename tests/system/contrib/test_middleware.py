"""The middleware that lets a client read its own writes."""

from __future__ import annotations

import asyncio
import io
from wsgiref.util import FileWrapper

import pytest
from flask import Flask
from flask_caching import Cache

from crdtcache.contrib.middleware import ReadYourWritesASGI, ReadYourWritesWSGI


def flask(node, secret="tests only", **options):
    app = Flask("shop")
    config = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": {"node": node, "WAIT": 20, **options}}
    cache = Cache(app, config=config)
    app.secret_key = secret
    return app, cache


@pytest.mark.parametrize("streams", [False, True])
def test_wsgi_middleware(cluster, streams):
    app, cache = flask(cluster[0])

    def stream():
        yield "first"
        cache.set("k", "new")

    app.add_url_rule("/", "view", lambda: stream() if streams else str(cache.set("k", "new")))
    app.wsgi_app = ReadYourWritesWSGI(app.wsgi_app, timeout=20)
    assert app.test_client().get("/").text
    assert cluster[1].get("k") == "new"


@pytest.mark.parametrize("wrapper", [FileWrapper, lambda file, _size: file], ids=["a class", "as in uWSGI"])
def test_the_server_gets_the_very_file_that_it_has_wrapped(wrapper):
    bodies = []

    def app(environ, _):
        bodies.append(environ["wsgi.file_wrapper"](io.BytesIO(b"a line\n"), 8_192))
        return bodies[0]

    assert ReadYourWritesWSGI(ReadYourWritesWSGI(app))({"wsgi.file_wrapper": wrapper}, None) is bodies[0]


def test_asgi_middleware_waits_before_the_headers_and_only_after_a_write(cluster):
    seen = []

    async def app(scope, receive, send):
        if scope["method"] == "POST":
            cluster[0]["k"] = "new"
        await send({"type": "http.response.start"})
        await send({"type": "http.response.body"})

    async def send(message):
        seen.append(cluster[1].get("k"))

    scope = {"type": "http", "method": "POST", "state": {"crdtcache": cluster[0]}}
    asyncio.run(ReadYourWritesASGI(app, timeout=20)(scope, None, send))
    assert seen == ["new", "new"]
    cluster.latency(2)
    cluster[0]["k"] = "before the request"
    asyncio.run(ReadYourWritesASGI(app, cluster[0], 20)({**scope, "method": "GET"}, None, send))
    cluster.latency(0.02)
    assert seen == ["new"] * 4
    assert cluster.converged(60)
