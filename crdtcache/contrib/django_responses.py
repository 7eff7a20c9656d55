"""Django's responses in the safe format, with the attributes that decorators and middleware have given them.

`@xframe_options_exempt` and django-csp leave an attribute on the response, and the middleware that reads it runs after
the cache. So a response without its attributes would get the headers of the site instead of those of its view.

Decision: a response without cookies and attributes has five parts, and all others have seven. Release 0.2.0 reads the
first kind, and treats the second as a miss.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from django import http
from django.utils.safestring import SafeString

from crdtcache import register

__all__ = ["plain_response"]

# Django's other subclasses differ from `HttpResponse` only in their constructors.
_KINDS: Final = (
    http.HttpResponse,
    http.HttpResponseRedirect,
    http.HttpResponsePermanentRedirect,
    http.HttpResponseNotModified,
)
_IN_PARTS: Final = ("status_code", "_reason_phrase", "headers", "cookies", "_container")
_NO_ATTRIBUTES: Final = frozenset((*_IN_PARTS, "text", "_resource_closers", "_handler_class", "closed"))
"""The attributes that are not copied: those stored separately, derived from others, or tied to one request."""


def plain_response(response: Any) -> Any:
    """The same response and attributes, of the nearest class that the safe format has."""
    kind = next(kind for kind in type(response).__mro__ if kind in _KINDS)
    return _response(kind, _parts(response))


def _parts(response: Any) -> tuple[Any, ...]:
    state = response.__getstate__()  # a `TemplateResponse` leaves out what it was rendered from
    attributes = {name: value for name, value in state.items() if name not in _NO_ATTRIBUTES}
    if attributes.get("_charset") is None:
        attributes.pop("_charset", None)
    cookies = [
        (name, morsel.value, morsel.coded_value, {key: value for key, value in morsel.items() if value != ""})
        for name, morsel in response.cookies.items()
    ]
    parts: tuple[Any, ...] = response.status_code, response.reason_phrase, [*response.headers.items()], []
    return (*parts, response.content, cookies, attributes) if cookies or attributes else (*parts, response.content)


def _response(kind: Any, parts: tuple[Any, ...]) -> Any:
    status, reason, headers, cookie_lines, content, *more = parts
    cookies, attributes = more or ((), {})
    response = kind.__new__(kind)
    http.HttpResponse.__init__(response, content, status=status)
    # A standard phrase is left unset, so that Django derives it anew if the status changes.
    if reason != response.reason_phrase:
        response.reason_phrase = reason
    response.headers = type(response.headers)(headers)  # a 304 has no Content-Type
    for line in cookie_lines:  # as release 0.2.0 wrote them
        response.cookies.load(line)
    for name, value, coded, settings in cookies:
        response.cookies[name] = value
        response.cookies[name].set(name, value, coded)
        response.cookies[name].update(settings)
    vars(response).update(attributes)
    return response


for _kind in _KINDS:
    register(_kind, name=f"django.{_kind.__name__}", encode=_parts, decode=partial(_response, _kind))
register(SafeString, name="django.SafeString", encode=str.__str__, decode=SafeString)  # for `{% cache %}`
