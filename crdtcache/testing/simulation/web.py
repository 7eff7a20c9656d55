"""Serves a WSGI or ASGI app to clients of httpx, without sockets."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, MutableMapping
from http.cookiejar import CookieJar
from typing import Any, Final, Self

from crdtcache.errors import ArgumentTypeError, StateError

try:
    import httpx
except ImportError as error:
    raise ImportError(f"the simulation of a web app needs httpx ({error}): pip install httpx") from error

_URL: Final = "http://testserver"  # as in the test clients of Django and Starlette


class WebApp:
    """`app` in one process. `run` waits for a coroutine in the event loop of that process."""

    def __init__(self, app: Any, cookies: CookieJar, run: Callable[[Awaitable[Any]], Any]) -> None:
        if not (_takes(app, "environ", "start_response") or _takes(app, "scope", "receive", "send")):
            raise ArgumentTypeError(
                f"the name after the colon must be a WSGI or ASGI app, not {type(app).__name__}; "
                'for a factory, write "shop:create_app()"'
            )
        self._app = app
        self._cookies = cookies
        self._run = run
        self._is_asgi = inspect.iscoroutinefunction(app) or inspect.iscoroutinefunction(app.__call__)
        self._state: dict[str, Any] = {}
        self._events: asyncio.Queue[dict[str, str]] = asyncio.Queue()
        self._replies: asyncio.Queue[dict[str, str]] = asyncio.Queue()
        self._lifespan: asyncio.Task[None] | None = None

    def __enter__(self) -> Self:
        if self._is_asgi:
            self._run(self._announce("startup"))
        return self

    def __exit__(self, *_: object) -> None:
        if self._lifespan is not None and not self._lifespan.done():
            self._run(self._announce("shutdown"))

    async def _announce(self, event: str) -> None:
        self._lifespan = self._lifespan or asyncio.create_task(self._live())
        self._events.put_nowait({"type": f"lifespan.{event}"})
        reply = await self._replies.get()
        if reply["type"].endswith(".failed"):
            raise StateError(f"the {event} of the app has failed: {reply.get('message', '')}")

    async def _live(self) -> None:
        scope = {"type": "lifespan", "asgi": {"version": "3.0"}, "state": self._state}
        # An app without a lifespan, such as Django, raises.
        await asyncio.gather(self._app(scope, self._events.get, self._replies.put), return_exceptions=True)
        self._replies.put_nowait({"type": "lifespan.ended"})

    def client(self, *, is_async: bool) -> httpx.Client | httpx.AsyncClient:
        """A client for one handler."""
        options: dict[str, Any] = {"base_url": _URL, "cookies": self._cookies, "trust_env": False}
        if is_async:
            return httpx.AsyncClient(transport=httpx.MockTransport(self._asend), **options)
        return httpx.Client(transport=httpx.MockTransport(self._send), **options)

    def _send(self, request: httpx.Request) -> httpx.Response:
        if self._is_asgi:
            answer: httpx.Response = self._run(self._asend(request))
            return answer
        response = httpx.WSGITransport(self._app).handle_request(request)
        return _whole(response, list(response.iter_raw()))

    async def _asend(self, request: httpx.Request) -> httpx.Response:
        if not self._is_asgi:
            return await asyncio.to_thread(self._send, request)
        response = await httpx.ASGITransport(self._with_state).handle_async_request(request)
        return _whole(response, [part async for part in response.aiter_raw()])

    async def _with_state(self, scope: MutableMapping[str, Any], receive: Any, send: Any) -> None:
        await self._app({**scope, "state": dict(self._state)}, receive, send)


def _takes(app: Any, *arguments: str) -> bool:
    try:
        inspect.signature(app).bind(*arguments)
    except TypeError:
        return False
    return True


def _whole(response: httpx.Response, body: list[bytes]) -> httpx.Response:
    """A response that both kinds of clients can read."""
    return httpx.Response(response.status_code, headers=response.headers, stream=httpx.ByteStream(b"".join(body)))
