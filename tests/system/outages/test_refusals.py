"""The middleware's own 503, in real frameworks, after no replica has answered for the whole outage timeout."""

import asyncio
import io
from itertools import repeat

import pytest

from crdtcache import NoAnswer
from crdtcache.contrib._shared.probe_answer import UNCONFIRMED
from crdtcache.contrib.middleware import CrdtCacheASGI, CrdtCacheWSGI
from crdtcache.testing import sleep
from tests.system.outages.states import host_for

fastapi = pytest.importorskip("fastapi")
flask = pytest.importorskip("flask")
httpx = pytest.importorskip("httpx")


def in_a_long_outage(handler):
    with host_for("killed") as host:
        host.killed(23)
        sleep(21)
        return host.call(handler)


def test_flask_starts_only_the_503_and_closes_its_own_response():
    closed = []

    def post(cache):
        app = flask.Flask(__name__)
        app.wsgi_app = CrdtCacheWSGI(app.wsgi_app, cache)

        @app.post("/")
        def change():
            cache.delete("price")
            response = flask.Response("changed", headers={"Set-Cookie": "changed=1"})
            response.call_on_close(lambda: closed.append(True))
            return response

        response = app.test_client().post("/")
        return response.status_code, response.data, "Set-Cookie" in response.headers

    assert in_a_long_outage(post) == (503, UNCONFIRMED.body, False)
    assert closed == [True]


def test_a_wsgi_app_that_has_written_its_body_is_cut_short():
    sent = io.BytesIO()

    def post(cache):
        def app(_environ, start_response):
            start_response("200 OK", [])(b"begun")
            cache.delete("price")
            return [b"ended"]

        with pytest.raises(NoAnswer):
            CrdtCacheWSGI(app, cache)({"REQUEST_METHOD": "POST", "PATH_INFO": "/"}, lambda *_: sent.write)

    in_a_long_outage(post)
    assert sent.getvalue() == b"begun"


@pytest.mark.parametrize("around", ["nothing", "a handler", "a middleware inside", "a middleware outside"])
def test_fastapi_answers_503_without_a_crash_and_ends_an_endless_stream(around):
    async def pass_on(request, call_next):
        return await call_next(request)

    async def endless():
        for part in repeat(b"news"):
            yield part
            await asyncio.sleep(0.1)

    async def post(cache):
        app = fastapi.FastAPI()
        if around == "a handler":
            app.add_exception_handler(NoAnswer, lambda *_: fastapi.Response(status_code=503))
        if around == "a middleware inside":
            app.middleware("http")(pass_on)
        app.add_middleware(CrdtCacheASGI, node=cache)
        if around == "a middleware outside":
            app.middleware("http")(pass_on)

        @app.post("/{kind}")
        async def change(kind: str):
            await cache.adelete("price")
            return fastapi.responses.StreamingResponse(endless()) if kind == "stream" else "changed"

        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://shop") as client:
            responses = [await client.post(path) for path in ("/plain", "/stream")]
        return [(each.status_code, each.content) for each in responses]

    assert in_a_long_outage(post) == 2 * [(503, UNCONFIRMED.body)]
