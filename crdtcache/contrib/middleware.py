"""The one line for web apps. It answers the readiness probe, and lets each user read their own writes on any host.

    app.add_middleware(CrdtCacheASGI)                    # FastAPI, Starlette
    app.wsgi_app = CrdtCacheWSGI(app.wsgi_app)           # Flask

Django has `crdtcache.contrib.django.CrdtCacheMiddleware`. `ReadYourWritesASGI` and `ReadYourWritesWSGI` lack the probe,
for an app that has its own, and `crdtcache.contrib.probe` has the probe alone.

`timeout` limits the wait for other hosts. A worker without its replica waits for that too, for up to 20 seconds of the
outage. A request then fails with `NoAnswer` if it has removed an entry, or is a POST or the like and has made a change.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, MutableMapping
from functools import partial
from typing import Any, TypeAlias

from crdtcache import Node
from crdtcache.config.times_and_sizes import Seconds, seconds
from crdtcache.contrib._shared.body_end import BodyEnd
from crdtcache.contrib._shared.probe_answer import PATH, answer, asks_for, checked_path
from crdtcache.contrib._shared.request_writes import Nodes, Writes
from crdtcache.contrib._shared.served_nodes import all_nodes, nodes_of_framework
from crdtcache.loading.routes.app_start import prepare_routes
from crdtcache.timeouts import WAIT_S

__all__ = ["CrdtCacheASGI", "CrdtCacheWSGI", "ReadYourWritesASGI", "ReadYourWritesWSGI"]

_Message: TypeAlias = MutableMapping[str, Any]
_Receive: TypeAlias = Callable[[], Awaitable[_Message]]
_Send: TypeAlias = Callable[[_Message], Awaitable[None]]


class ReadYourWritesASGI:
    """ASGI middleware that delays a response until the region has the request's writes.

    It waits before the headers and before the end of a stream, each time for at most `timeout`. Without
    `node`, it waits for the nodes of the adapters and of `crdtcache.contrib.fastapi.lifespan`. In a process without
    these, it waits for each node that was started.
    """

    def __init__(
        self, app: Callable[..., Awaitable[None]], node: Node[Any, Any] | None = None, timeout: Seconds = WAIT_S
    ) -> None:
        self._app = app
        self._node = node
        self._wait_s = seconds(timeout)

    async def __call__(self, scope: _Message, receive: _Receive, send: _Send) -> None:
        """Serve one connection."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        others = partial(nodes_of_framework, scope.get("state", {}).get("crdtcache"))
        await self._serve(scope, receive, send, _given_or(self._node, others))

    async def _serve(self, scope: _Message, receive: _Receive, send: _Send, nodes: Nodes) -> None:
        writes = Writes(scope, nodes, self._wait_s)
        sender = _Sender(send, writes)
        with writes:
            if writes.is_behind:
                await writes.acatch_up()
            try:
                await self._app(scope, receive, sender.send)
            except Exception:
                # An outer middleware sends the error page without the `sender`, so wait here.
                await sender.release()
                raise
            if sender.held:  # the app has not ended its body
                await sender.release()


class _Sender:
    """Sends the messages of one ASGI response. It waits for `writes` before the headers, and before a stream ends."""

    __slots__ = ("_end", "_send", "_streams", "_writes", "held")

    def __init__(self, send: _Send, writes: Writes) -> None:
        self._send = send
        self._writes = writes
        self._end = BodyEnd()
        self._streams = False
        #: The messages from that which completes the body for the client.
        self.held: list[_Message] = []

    async def send(self, message: _Message) -> None:
        """Stand in for the server's `send`."""
        if message["type"] == "http.response.start":
            self._end.headers = message.get("headers", ())
            if self._writes.are_new():
                await self._writes.await_()
        elif message.get("more_body"):
            self._streams = True
            if self._end.is_reached_by(message.get("body", b"")):
                self.held.append(message)
                return
        elif self._streams:
            self._streams = False
            await self.release()
        await self._send(message)

    async def release(self) -> None:
        """Wait for the writes of the stream's producer, and send the held messages."""
        held = self.held
        self.held = []  # if the wait fails, the client must not get a whole response
        if self._writes.are_new():
            await self._writes.await_()
        for message in held:
            await self._send(message)


class ReadYourWritesWSGI:
    """WSGI middleware that delays a response until the region has the request's writes.

    It waits before the headers and before the end of a stream, each time for at most `timeout`. Without
    `node`, it waits for the nodes of the adapters. In a process without adapters, it waits for each started node.
    """

    def __init__(
        self, app: Callable[..., Iterable[bytes]], node: Node[Any, Any] | None = None, timeout: Seconds = WAIT_S
    ) -> None:
        self._app = app
        self._nodes = _given_or(node, nodes_of_framework)
        self._wait_s = seconds(timeout)

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        """Serve one request."""
        files = _watch_files(environ)
        end = BodyEnd()

        def start(status: str, headers: list[tuple[str, str]], *more: Any, **named: Any) -> Any:
            end.headers = headers
            return start_response(status, headers, *more, **named)

        with Writes(environ, self._nodes, self._wait_s) as writes:
            if writes.is_behind:
                writes.catch_up()
            body: Iterable[bytes] = ()
            try:
                body = self._app(environ, start)
            finally:
                if writes.are_new():
                    _wait_or_close(writes, body)
        # The server recognizes lists and files, and sends them faster.
        return body if isinstance(body, (list, tuple)) or _is_file(body, files) else _Stream(body, writes, end)


class CrdtCacheASGI(ReadYourWritesASGI):
    """All that an ASGI app needs beside its cache: `app.add_middleware(CrdtCacheASGI)`.

    A request for `path` gets 200 once the caches are ready, and 503 before. Any other response is delayed until the
    region has the writes of its request, for at most `timeout`. Without `node`, this covers all nodes of the process.
    """

    def __init__(
        self,
        app: Callable[..., Awaitable[None]],
        node: Node[Any, Any] | None = None,
        timeout: Seconds = WAIT_S,
        path: str = PATH,
    ) -> None:
        super().__init__(app, node, timeout)
        self._nodes = _given_or(node, all_nodes)
        self._path = checked_path(path)
        self._is_prepared = False

    async def __call__(self, scope: _Message, receive: _Receive, send: _Send) -> None:
        """Serve one connection."""
        if not self._is_prepared:
            self._is_prepared = True
            prepare_routes(scope.get("app", self._app))
        if scope["type"] != "http":
            await self._app(scope, receive, send)
        elif asks_for(self._path, scope):
            await answer(self._node, all_nodes).to_asgi(send)
        else:
            await self._serve(scope, receive, send, self._nodes)


class CrdtCacheWSGI(ReadYourWritesWSGI):
    """All that a WSGI app needs beside its cache: `app.wsgi_app = CrdtCacheWSGI(app.wsgi_app)`.

    A request for `path` gets 200 once the caches are ready, and 503 before. Any other response is delayed until the
    region has the writes of its request, for at most `timeout`. Without `node`, this covers all nodes of the process.
    """

    def __init__(
        self,
        app: Callable[..., Iterable[bytes]],
        node: Node[Any, Any] | None = None,
        timeout: Seconds = WAIT_S,
        path: str = PATH,
    ) -> None:
        super().__init__(app, node, timeout)
        self._node = node
        self._nodes = _given_or(node, all_nodes)
        self._path = checked_path(path)

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        """Serve one request."""
        if environ.get("PATH_INFO") == self._path:
            return answer(self._node, all_nodes).to_wsgi(environ, start_response)
        return super().__call__(environ, start_response)


def _wait_or_close(writes: Writes, body: Iterable[bytes]) -> None:
    """Wait for `writes`. If that fails, the server never gets `body`, and so cannot close it."""
    try:
        writes.wait()
    except BaseException:
        getattr(body, "close", lambda: None)()
        raise


def _given_or(node: Node[Any, Any] | None, others: Nodes) -> Nodes:
    return others if node is None else lambda: [node]


class _FileWrapper:
    """Stands in for a `wsgi.file_wrapper` that is a function, and keeps its last result.

    uWSGI's returns the file itself, so no class tells such a body from a stream.
    """

    def __init__(self, wrap: Callable[..., object]) -> None:
        self._wrap = wrap
        self.body: object = None

    def __call__(self, *args: object, **kwargs: object) -> object:
        self.body = self._wrap(*args, **kwargs)
        return self.body


def _watch_files(environ: dict[str, Any]) -> type | _FileWrapper | None:
    """The server's `wsgi.file_wrapper`, in a form by which `_is_file` can recognize its results."""
    files = environ.get("wsgi.file_wrapper")
    if files is None or isinstance(files, type):
        return files
    environ["wsgi.file_wrapper"] = watched = _FileWrapper(files)
    return watched


def _is_file(body: object, files: type | _FileWrapper | None) -> bool:
    if isinstance(files, _FileWrapper):
        return body is files.body
    return files is not None and isinstance(body, files)


class _Stream:
    """Wraps a streamed body, which may write to the cache while it is produced.

    It is a class, because a generator that is never started would not close the body.
    """

    def __init__(self, body: Iterable[bytes], writes: Writes, end: BodyEnd) -> None:
        self._body = body
        self._end = end
        self._writes = writes
        self.close: Callable[[], object] = getattr(body, "close", lambda: None)

    def __iter__(self) -> Iterator[bytes]:
        return self._writes.stream(self._body, self._end)
