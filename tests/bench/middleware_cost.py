"""The CPU that the one line for web apps adds to a request that writes nothing, under gunicorn and uvicorn.

One server process has the same page with and without the line, and gets batches of requests for each in turn. The page
is the cheapest one that uses the cache: it returns one value.
"""

import http.client
import os
import subprocess
import sys
import time
from statistics import median

from crdtcache import Node
from tests.ports import free_port
from tests.waiting import eventually

_ROUNDS = 30
_BATCH = 100
_GUNICORN = "gunicorn --log-level error --bind 127.0.0.1:{port} tests.bench.middleware_cost:{app}()"
_UVICORN = "uvicorn --log-level error --port {port} --factory tests.bench.middleware_cost:{app}"


def _cache():
    cache = Node(listen="127.0.0.1:0", control=False).start()
    cache["page"] = "text"
    return cache


def _either_wsgi(plain, with_line):
    def app(environ, start_response):
        if environ["PATH_INFO"] == "/cpu":
            start_response("200 OK", [])
            return [str(time.process_time()).encode()]
        return (with_line if environ["QUERY_STRING"] == "line=1" else plain)(environ, start_response)

    return app


def flask():
    from flask import Flask

    from crdtcache.contrib.middleware import CrdtCacheWSGI

    cache, app = _cache(), Flask(__name__)
    app.get("/")(lambda: cache["page"])
    return _either_wsgi(app.wsgi_app, CrdtCacheWSGI(app.wsgi_app))


def django():
    from django.conf import global_settings, settings
    from django.core.wsgi import get_wsgi_application
    from django.http import HttpResponse
    from django.urls import path

    cache = _cache()
    globals()["urlpatterns"] = [path("", lambda _: HttpResponse(cache["page"]))]
    settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, MIDDLEWARE=global_settings.MIDDLEWARE)
    plain = get_wsgi_application()
    settings.MIDDLEWARE = ["crdtcache.contrib.django.CrdtCacheMiddleware"]
    return _either_wsgi(plain, get_wsgi_application())


def fastapi():
    from fastapi import FastAPI

    from crdtcache.contrib.middleware import CrdtCacheASGI

    cache, plain, with_line = _cache(), FastAPI(), FastAPI()
    with_line.add_middleware(CrdtCacheASGI)

    async def page():
        return cache["page"]

    for each in plain, with_line:
        each.get("/")(page)
    plain.get("/cpu")(lambda: time.process_time())  # noqa: PLW0108 - FastAPI needs a signature

    async def app(scope, receive, send):
        await (with_line if scope.get("query_string") == b"line=1" else plain)(scope, receive, send)

    return app


def _get(connection, path):
    connection.request("GET", path)
    response = connection.getresponse()
    assert response.status == 200
    return response.read()


def _cpu_us(connection, path):
    began = float(_get(connection, "/cpu"))
    for _ in range(_BATCH):
        _get(connection, path)
    return 1e6 * (float(_get(connection, "/cpu")) - began) / _BATCH


def _is_up(connection):
    try:
        return bool(_get(connection, "/cpu"))
    except OSError:
        connection.close()
        return False


def _measure(app, command):
    port = free_port()
    words = [sys.executable, "-m", *command.format(port=port, app=app).split()]
    with subprocess.Popen(words, env=os.environ) as server:
        try:
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
            eventually(lambda: _is_up(connection), 60)
            pairs = [(_cpu_us(connection, "/?line=0"), _cpu_us(connection, "/?line=1")) for _ in range(_ROUNDS)]
        finally:
            server.terminate()
    ratio = median(with_line / plain for plain, with_line in pairs)
    print(f"{app}: {median(plain for plain, _ in pairs):.0f} µs without the line, and {ratio:.3f} times that with it")


if __name__ == "__main__":
    for name, server in {"flask": _GUNICORN, "django": _GUNICORN, "fastapi": _UVICORN}.items():
        _measure(name, server)
