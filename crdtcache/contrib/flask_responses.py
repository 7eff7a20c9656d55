"""Encodes Flask's responses and Werkzeug's HTTP errors without pickle, with the attributes that views gave them.

Decision: a response without attributes has three parts, and all others have four. Release 0.2.0 reads the first kind,
and treats the second as a miss.
"""

from __future__ import annotations

from copy import copy
from functools import partial
from typing import Any, Final

from flask import Response
from werkzeug.datastructures import Headers
from werkzeug.exceptions import BadRequestKeyError, HTTPException, default_exceptions
from werkzeug.wrappers import Response as AnyResponse

from crdtcache import register
from crdtcache.contrib.adapter import Uncacheable

__all__ = ["buffered", "plain_response"]

_NO_ATTRIBUTES: Final = frozenset(("_status", "_status_code", "headers", "response", "direct_passthrough", "_on_close"))


def buffered(response: Any, most_bytes: int) -> Any:
    """Return a copy of `response` for the cache. The body is read into memory, so the original can still be sent.

    Raises `Uncacheable`, before reading, for a file that is too large or whose status is not 200. Such a status answers
    the Range or If-None-Match header of one request, and must not be sent to other clients.
    """
    if response.direct_passthrough:
        if response.status_code != 200:
            raise Uncacheable(f"a file with the status {response.status}: it answers the headers of one request")
        if (response.content_length or 0) > most_bytes:
            raise Uncacheable(f"a file of {response.content_length} bytes: the limit is {most_bytes}")
        response.direct_passthrough = False
    response.make_sequence()
    kept = copy(response)
    # Drop the `call_on_close` callbacks from the copy, because they belong to the current request only.
    vars(kept)["_on_close"] = []
    return kept


def plain_response(response: Any) -> Any:
    """The same response and attributes, as a `flask.Response`."""
    return _response(Response, _parts(response))


def _parts(response: Any) -> tuple[Any, ...]:
    attributes = {name: value for name, value in vars(response).items() if name not in _NO_ATTRIBUTES}
    parts = response.status, response.headers.to_wsgi_list(), response.get_data()
    return (*parts, attributes) if attributes else parts


def _response(kind: Any, parts: tuple[Any, ...]) -> Any:
    status, headers, body, *attributes = parts
    response = kind(body, status=status)
    # Set the headers afterwards, because the constructor would add a Content-Type that the original may not have had.
    response.headers = Headers(headers)
    vars(response).update(*attributes)
    return response


def _raised(kind: Any, state: dict[str, Any]) -> Any:
    error = kind.__new__(kind)
    error.__dict__.update(state)
    return error


register(Response, name="flask.Response", encode=_parts, decode=partial(_response, Response))
# Werkzeug's own response class is registered too, because `redirect` may return it.
register(AnyResponse, name="werkzeug.Response", encode=_parts, decode=partial(_response, AnyResponse))
_kinds: list[Any] = [HTTPException, BadRequestKeyError, *default_exceptions.values()]
for _kind in _kinds:  # Flask-Caching also stores what a view has raised by `abort`
    register(_kind, name=f"werkzeug.{_kind.__name__}", encode=vars, decode=partial(_raised, _kind))
