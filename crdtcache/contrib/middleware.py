"""Read your writes: a response is sent when all processes of the region show what its request has written.

    app = ReadYourWritesASGI(app, cache)                 # FastAPI, Starlette, Quart, Litestar
    app.wsgi_app = ReadYourWritesWSGI(app.wsgi_app)      # Flask, with Flask-Caching

`cache` is a `Node`. Without it, the middleware waits for the nodes of all adapters of this process, and for that of
`crdtcache.contrib.fastapi.lifespan`. Django has `crdtcache.contrib.django.ReadYourWritesMiddleware`.

Decision: a request counts as a writer if the node has written while it ran. To tell the writes of concurrent requests
apart, each `set` would have to look up its request. So a request that only reads may wait for a neighbour's write.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, MutableMapping
from typing import Any, TypeAlias

from crdtcache import Node
from crdtcache.config.times_and_sizes import Seconds, seconds
from crdtcache.contrib._shared.request_writes import Writes
from crdtcache.timeouts import WAIT_S

__all__ = ["ReadYourWritesASGI", "ReadYourWritesWSGI"]

_Message: TypeAlias = MutableMapping[str, Any]
_Send: TypeAlias = Callable[[_Message], Awaitable[None]]


class ReadYourWritesASGI:
    """ASGI middleware that delays a response until the region has the request's writes.

    It waits before the headers and before the end of a stream, each time for at most `timeout`.
    """

    def __init__(
        self, app: Callable[..., Awaitable[None]], node: Node[Any, Any] | None = None, timeout: Seconds = WAIT_S
    ) -> None:
        self._app = app
        self._node = node
        self._wait_s = seconds(timeout)

    async def __call__(self, scope: _Message, receive: Callable[[], Awaitable[_Message]], send: _Send) -> None:
        """Serve one connection."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        writes = Writes(self._node, self._wait_s, scope.get("state", {}).get("crdtcache"))
        streams = False

        async def send_later(message: _Message) -> None:
            nonlocal streams
            more = bool(message.get("more_body"))
            if message["type"] == "http.response.start" or (streams and not more):
                await writes.await_()
            streams = more
            await send(message)

        with writes:
            await writes.acatch_up()
            try:
                await self._app(scope, receive, send_later)
            except Exception:
                # An outer middleware sends the error page without `send_later`, so wait here.
                await writes.await_()
                raise


class ReadYourWritesWSGI:
    """WSGI middleware that delays a response until the region has the request's writes.

    It waits before the headers and before the end of a stream, each time for at most `timeout`.
    """

    def __init__(
        self, app: Callable[..., Iterable[bytes]], node: Node[Any, Any] | None = None, timeout: Seconds = WAIT_S
    ) -> None:
        self._app = app
        self._node = node
        self._wait_s = seconds(timeout)

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        """Serve one request."""
        with Writes(self._node, self._wait_s) as writes:
            writes.catch_up()
            try:
                body = self._app(environ, start_response)
            finally:
                writes.wait()
        files = environ.get("wsgi.file_wrapper")
        whole = isinstance(body, (list, tuple)) or (isinstance(files, type) and isinstance(body, files))
        # Lists and file wrappers are not wrapped, because the server recognizes them and sends them faster.
        return body if whole else _Stream(body, writes)


class _Stream:
    """Wraps a streamed body, which may write to the cache while it is produced.

    It is a class, because a generator that is never started would not close the body.
    """

    def __init__(self, body: Iterable[bytes], writes: Writes) -> None:
        self._body = body
        self._writes = writes
        self.close: Callable[[], object] = getattr(body, "close", lambda: None)

    def __iter__(self) -> Iterator[bytes]:
        for number, part in enumerate(self._body):
            if not number:
                self._writes.wait()
            yield part
        self._writes.wait()
