"""The middleware that lets a client read its own writes."""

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
    assert cluster[1].get("flask_cache_:k") == "new"


@pytest.mark.parametrize("is_lazy", [False, True])
def test_the_last_part_of_a_wsgi_stream_with_a_length_waits_for_the_writes_after_it(cluster, is_lazy):
    def parts():
        yield b"ab"
        yield b"cd"
        cluster[0]["k"] = "new"

    def app(_, start_response):
        start_response("200 OK", [("Content-Length", "4")])
        return parts()

    def lazy_app(environ, start_response):
        yield from app(environ, start_response)

    body = ReadYourWritesWSGI(lazy_app if is_lazy else app, cluster[0], 20)({}, lambda *_: None)
    assert [(part, cluster[1].get("k")) for part in body] == [(b"ab", None), (b"cd", "new")]


def test_a_whole_body_is_sent_although_its_producer_fails_afterwards():
    def app(_, start_response):
        start_response("200 OK", [("Content-Length", "2")])
        yield b"ab"
        raise LookupError

    body = iter(ReadYourWritesWSGI(app)({}, lambda *_: None))
    assert next(body) == b"ab"
    with pytest.raises(LookupError):
        next(body)


@pytest.mark.parametrize("ends", [False, True])
def test_the_last_part_of_an_asgi_stream_with_a_length_waits_for_the_writes_after_it(cluster, ends):
    seen = []

    async def app(scope, receive, send):
        await send({"type": "http.response.start", "headers": [(b"content-length", b"4")]})
        for part in (b"ab", b"cd"):
            await send({"type": "http.response.body", "body": part, "more_body": True})
        cluster[0]["k"] = "new"
        if ends:
            await send({"type": "http.response.body", "body": b""})

    async def send(message):
        seen.append((message.get("body"), cluster[1].get("k")))

    asyncio.run(ReadYourWritesASGI(app, cluster[0], 20)({"type": "http", "method": "GET"}, None, send))
    assert seen == [(None, None), (b"ab", None), (b"cd", "new"), *[(b"", "new")] * ends]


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
