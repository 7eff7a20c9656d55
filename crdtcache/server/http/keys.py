"""The keys as web resources. Values are the same bytes as for Redis clients (`server.redis.keyspace`).

    GET     keys/user:42    the value; `ETag` is its version, and `max-age` the seconds until it expires
    PUT     keys/user:42    stores the body on every node; `Cache-Control: max-age=60` is its time to live
    DELETE  keys/user:42    deletes it on every node

`If-Match: VERSION` writes only over this version, and `If-None-Match: *` only if there is no value. Both hold for the
clients and threads of one node: another node may write at the same time, and the later write wins.

Decision: a response says `no-cache`, because any node may change the value before it expires. So a client that keeps
it asks again, with `If-None-Match: VERSION`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from starlette.datastructures import Headers
from starlette.requests import ClientDisconnect, Request
from starlette.responses import PlainTextResponse, Response

from crdtcache.core.clock import Reading
from crdtcache.core.entry import Key, Version
from crdtcache.server.redis.conversion import text_of
from crdtcache.server.redis.keyspace import Keyspace
from crdtcache.server.redis.replies import CommandError

__all__ = ["KeyResource"]

_MEDIA: Final[dict[type, str]] = {bytes: "application/octet-stream", dict: "application/json", list: "application/json"}
_TIME_TO_LIVE: Final = re.compile(r"(?<![\w-])max-age\s*=\s*\"?(\d{1,15})(?![\w.])")
_DISABLED: Final = "this process has disabled its cache for now\n"


class KeyResource:
    """Answers requests for one key. `change` calls a function of the clocks under the lock of the node.

    `recall`: called with each key before that, because another process of this host may hold it.
    """

    def __init__(
        self,
        space: Keyspace,
        change: Callable[[Callable[[Reading], Response], Response], Response],
        recall: Callable[[Key], object],
    ) -> None:
        self._space = space
        self._recall = recall
        self._change = change

    async def answer(self, request: Request) -> Response:
        """Answer a GET, HEAD, PUT or DELETE."""
        key: str = request.path_params["key"]
        if "\N{REPLACEMENT CHARACTER}" in key:
            return _said(400, "a key in a URL is UTF-8 with %xx for all but letters and digits")
        body = bytearray()
        if request.method == "PUT":
            try:
                async with aclosing(request.stream()) as parts:
                    async for part in parts:
                        body += part
                        if len(body) > self._space.largest:
                            return _said(413, f"a value has at most {self._space.largest} bytes")
            except ClientDisconnect:
                return _said(400, "the connection ended before the body")

        def at_once(reading: Reading) -> Response:
            self._space.begin(reading)
            try:
                return self._answer(request.method, request.headers, key.encode(), bytes(body))
            except CommandError as error:
                return _said(406, str(error))
            finally:
                self._space.end()

        self._recall(self._space.key(key.encode()))
        return self._change(at_once, PlainTextResponse(_DISABLED, 503))

    def _answer(self, method: str, headers: Headers, name: bytes, body: bytes) -> Response:
        tag = self._tag(name)
        if (refusal := _precondition(method, headers, tag)) is not None:
            return refusal
        if method == "PUT":
            return self._put(headers, name, body, is_new=not tag)
        if method == "DELETE":
            self._space.delete(name)
            return Response(status_code=204)
        found = self._space.find(name)
        self._space.count(self._space.key(name), hit=found is not None)
        if found is None:
            return _said(404, "not here; inspect?key=... says why")
        value, expires = found
        age = f", max-age={(expires - self._space.now_ms) // 1_000}" if expires else ""
        return Response(
            text_of(value),
            media_type=_MEDIA.get(type(value), "text/plain"),
            headers={"etag": tag, "cache-control": f"no-cache{age}"},
        )

    def _tag(self, name: bytes) -> str:
        """The version of `name` as an ETag; "" if it is missing."""
        if name not in self._space:
            return ""
        version = self._space.version(name)
        assert version is not None, "it is here"
        *_, total = version  # of a counter
        return f'"{Version(*version[:2])}{"" if total is None else f".{total!r}"}"'

    def _put(self, headers: Headers, name: bytes, body: bytes, *, is_new: bool) -> Response:
        wish, expires = headers.get("cache-control", "").lower(), None
        if "max-age" in wish:
            found = _TIME_TO_LIVE.search(wish)
            if found is None:
                return _said(400, f"Cache-Control: {wish}: write the seconds, as in max-age=3600")
            expires = self._space.now_ms + int(found[1]) * 1_000
        self._space.put(name, body, expires)
        return Response(status_code=201 if is_new else 204, headers={"etag": self._tag(name)})


def _said(status: int, text: str) -> Response:
    return PlainTextResponse(f"{text}\n", status)


def _precondition(method: str, headers: Headers, tag: str) -> Response | None:
    """The response if the version is not the wanted one. `tag`: the ETag; "" if there is no value."""
    wanted, known = headers.get("if-match"), headers.get("if-none-match")
    if wanted is not None and not _names(wanted, tag):
        return _said(412, f"the version is {tag}" if tag else "there is no value")
    if known is None or not _names(known, tag):
        return None
    return Response(status_code=304, headers={"etag": tag}) if method in ("GET", "HEAD") else _said(412, "it is here")


def _names(header: str, tag: str) -> bool:
    """Whether `header`, a list of ETags or *, has this one."""
    return bool(tag) and (
        header.strip() == "*" or tag in (each.strip().removeprefix("W/") for each in header.split(","))
    )
