"""The service as an app of Flask, FastAPI and Django, each with the middleware of the manual.

`/work` runs the handler of a request, and `/stream` does so in the middle of its body. The other routes are pages.
"""

import io
from contextlib import contextmanager
from functools import cached_property

import fastapi
import flask
from django.core.handlers.asgi import ASGIRequest
from django.core.handlers.wsgi import WSGIRequest
from django.http import HttpResponse, StreamingHttpResponse
from fastapi.responses import StreamingResponse

from crdtcache.contrib.django import CrdtCacheMiddleware
from crdtcache.contrib.middleware import CrdtCacheASGI, CrdtCacheWSGI
from crdtcache.contrib.responses import cached_response, cached_view
from tests.swarm.web import WORK

_METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE"]


class Apps:
    """The apps of one process. Each is made at its first use."""

    def __init__(self, service):
        self._service = service

    def of(self, entry_point):
        names = {"async": "fastapi", "django": "django", "adjango": "async_django"}
        return getattr(self, names.get(entry_point, "flask"))

    @cached_property
    def flask(self):
        service = self._service
        app = new_flask_app()

        @app.route("/work", methods=_METHODS)
        def work():
            flask.request.environ[WORK]()
            return ""

        @app.route("/stream", methods=_METHODS)
        def stream():
            return _parts_around(flask.request.environ[WORK])

        @app.get("/page/<key>")
        @cached_view(service.node, ttl="1h", ignore=["takes"])
        def page(key):
            return list(service.price(key, float(flask.request.args["takes"])))

        @app.get("/page-tag/<key>")
        @cached_view(service.node, ttl="1h", ignore=["takes"], tags=["row:{key}"])
        def tagged_page(key):
            return list(service.query(key, float(flask.request.args["takes"])))

        return app

    @cached_property
    def fastapi(self):
        service = self._service
        app = new_fastapi_app()

        @app.api_route("/work", methods=_METHODS)
        async def work(request: fastapi.Request):
            await request.scope[WORK]()

        @app.api_route("/stream", methods=_METHODS)
        async def stream(request: fastapi.Request):
            return StreamingResponse(_aparts_around(request.scope[WORK]))

        @app.get("/page/{key}")
        @cached_response(service.node, ttl="1h", ignore=["takes"])
        async def page(key: str, takes: float):
            return await service.aprice(key, takes)

        @app.get("/page-tag/{key}")
        @cached_response(service.node, ttl="1h", ignore=["takes"], tags=["row:{key}"])
        async def tagged_page(key: str, takes: float):
            return await service.aquery(key, takes)

        return app

    @cached_property
    def django(self):
        def view(request):
            if request.path == "/stream":
                return StreamingHttpResponse(_parts_around(request.environ[WORK]))
            with _as_an_error_page(request):
                request.environ[WORK]()
            return HttpResponse()

        middleware = CrdtCacheMiddleware(view)

        def app(environ, start_response):
            request = WSGIRequest(environ)
            response = middleware(request)
            _raise_the_error_of(request)
            start_response(str(response.status_code), response.items())
            return list(response)

        return app

    @cached_property
    def async_django(self):
        async def view(request):
            if request.path == "/stream":
                return StreamingHttpResponse(_aparts_around(request.scope[WORK]))
            with _as_an_error_page(request):
                await request.scope[WORK]()
            return HttpResponse()

        middleware = CrdtCacheMiddleware(view)

        async def app(scope, receive, send):
            request = ASGIRequest(scope, io.BytesIO())
            response = await middleware(request)
            _raise_the_error_of(request)
            parts = [part async for part in response] if response.streaming else response
            await send({"type": "http.response.start", "status": response.status_code, "headers": []})
            await send({"type": "http.response.body", "body": b"".join(parts)})

        return app


def new_flask_app():
    app = flask.Flask(__name__, static_folder=None, instance_path="/shop")
    app.config.update(PROPAGATE_EXCEPTIONS=True, SECRET_KEY="swarm")
    app.wsgi_app = CrdtCacheWSGI(app.wsgi_app)
    return app


def new_fastapi_app():
    app = fastapi.FastAPI(openapi_url=None)
    app.add_middleware(CrdtCacheASGI)
    return app


@contextmanager
def _as_an_error_page(request):
    """Django gives its middleware a response in place of the error of a view."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - it is raised after the middleware
        request.META["swarm.error"] = error


def _raise_the_error_of(request):
    if "swarm.error" in request.META:
        raise request.META["swarm.error"]


def _parts_around(work):
    yield "before"
    work()
    yield "after"


async def _aparts_around(work):
    yield "before"
    await work()
    yield "after"
