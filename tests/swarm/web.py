"""The web server of a worker. It calls a WSGI or ASGI app directly, which costs far less than a client of httpx.

Pages have routes of their own. Any other request brings its handler along, as `WORK`, and the route `/work` runs that.
"""

import asyncio
import io
import sys
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

from crdtcache import NoAnswer

WORK = "swarm.work"


class Response(NamedTuple):
    status: int
    headers: dict[str, str]  # with names in lower case
    text: str

    @property
    def is_hit(self) -> bool:
        return "hit" in self.headers.get("cache-status", "")


def fetch(app: Callable, url: str, headers: Mapping[str, str] = {}, method: str = "GET", work: Any = None) -> Response:
    """The response of a WSGI app."""
    path, _, query = url.partition("?")
    environ = {
        "REQUEST_METHOD": method,
        "PATH_INFO": path,
        "QUERY_STRING": query,
        "SERVER_NAME": "shop",
        "SERVER_PORT": "80",
        "SERVER_PROTOCOL": "HTTP/1.1",
        "wsgi.url_scheme": "http",
        "wsgi.input": io.BytesIO(),
        "wsgi.errors": sys.stderr,
        WORK: work,
    }
    environ |= {f"HTTP_{name.upper().replace('-', '_')}": text for name, text in headers.items()}
    starts = []
    body = app(environ, lambda *start: starts.append(start))
    text = b"".join(body).decode()
    if hasattr(body, "close"):
        body.close()
    [(status, sent)] = starts
    return Response(int(status[:3]), {name.lower(): value for name, value in sent}, text)


async def afetch(
    app: Callable, url: str, headers: Mapping[str, str] = {}, method: str = "GET", work: Any = None
) -> Response:
    """The response of an ASGI app, as soon as its last byte is sent. The app may go on after that."""
    path, _, query = url.partition("?")
    scope = {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.4"},
        "method": method,
        "scheme": "http",
        "server": ("shop", 80),
        "path": path,
        "query_string": query.encode(),
        "headers": [(name.lower().encode(), text.encode()) for name, text in headers.items()],
        WORK: work,
    }
    incoming = asyncio.Queue()
    incoming.put_nowait({"type": "http.request"})
    messages = []
    is_over = asyncio.Event()

    async def send(message: dict) -> None:
        messages.append(message)
        if message["type"] == "http.response.body" and not message.get("more_body"):
            is_over.set()

    task = asyncio.create_task(app(scope, incoming.get, send))
    task.add_done_callback(lambda _: is_over.set())
    try:
        await is_over.wait()
    except asyncio.CancelledError:
        task.cancel()
        raise
    if task.done() or messages[0]["status"] == 500:
        await task  # which raises the error of the app
    start, *parts = messages
    sent = {name.decode().lower(): value.decode() for name, value in start["headers"]}
    return Response(start["status"], sent, b"".join(part.get("body", b"") for part in parts).decode())


def serve(app: Callable, method: str, handler: Callable[[], Any], url: str = "/work") -> Any:
    """The result of `handler`, which runs in a request to a WSGI app."""
    results = []
    _raise_if_unavailable(fetch(app, url, method=method, work=lambda: results.append(handler())))
    return results[0]


async def aserve(app: Callable, method: str, handler: Callable[[], Awaitable], url: str = "/work") -> Any:
    """The result of `handler`, which runs in a request to an ASGI app."""
    results = []

    async def work() -> None:
        results.append(await handler())

    _raise_if_unavailable(await afetch(app, url, method=method, work=work))
    return results[0]


def _raise_if_unavailable(response: Response) -> None:
    """The judges treat the 503 of the middleware like the `NoAnswer` of a view."""
    if response.status == 503:
        raise NoAnswer("the response has the status 503")
