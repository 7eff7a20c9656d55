"""Finds the functions to which Flask, FastAPI and Starlette route their requests. It imports none of the three."""

from __future__ import annotations

import functools
import sys
from collections.abc import Iterator
from typing import Any, Final, NamedTuple, TypeVar

_MOST_LAYERS: Final = 50  # a proxy may answer `__wrapped__` without end
_IS_PAGE: Final = "_crdtcache_is_page"

F = TypeVar("F")


class Declared(NamedTuple):
    """One method of one route of an app, with its function and the decorators around that."""

    path: str
    method: str
    layers: list[Any]


def layers_of(function: Any) -> list[Any]:
    """`function`, and all that it wraps."""
    layers: list[Any] = []
    while function is not None and len(layers) < _MOST_LAYERS:
        layers.append(function)
        # dishka's `inject` names the function that it wraps in an attribute of its own.
        inner = getattr(function, "__dishka_orig_func__", None)
        function = getattr(function, "__wrapped__", function.func if isinstance(function, functools.partial) else inner)
    return layers


def as_page(view: F) -> F:
    """Note that `view` is the result of `cached_response` or `cached_view`, and return it."""
    setattr(view, _IS_PAGE, True)
    return view


def is_page(function: object) -> bool:
    """Whether `function` is or wraps the result of `cached_response` or `cached_view`."""
    return any(getattr(layer, _IS_PAGE, None) is True for layer in layers_of(function))


def hidden_page(name: str, decorator: str) -> str:
    """The warning for a cached page to which no route is known to lead."""
    return (
        f"{name} is not cached, because no route is known to lead to it; if a decorator above it lacks "
        f"functools.wraps, add that, or put {decorator} above that decorator unless it checks permissions"
    )


def flask_request() -> Any:
    """The request that Flask is serving, or None."""
    flask: Any = sys.modules.get("flask")
    # Another thread may still be importing Flask.
    if not (hasattr(flask, "request") and hasattr(flask, "has_request_context") and flask.has_request_context()):
        return None
    return flask.request._get_current_object()  # noqa: SLF001 - public, by Flask's manual


def flask_method(request: Any) -> str:
    """The method of `request`. Reading its attribute would count as a read by the view (`request_reads`)."""
    return str(request.environ["REQUEST_METHOD"]).upper()


def flask_view() -> list[Any]:
    """The layers of the view to which Flask has routed the current request. There are none outside of a request."""
    if (request := flask_request()) is None:
        return []
    return _layers_of_view(request.endpoint, flask_method(request))


def _layers_of_view(endpoint: str, method: str) -> list[Any]:
    view = sys.modules["flask"].current_app.view_functions.get(endpoint)
    kind = getattr(view, "view_class", None)
    if kind is None:
        return layers_of(view)
    if method == "HEAD" and not hasattr(kind, "head"):
        method = "GET"
    return [*layers_of(view), *layers_of(kind.dispatch_request), *layers_of(getattr(kind, method.lower(), None))]


def flask_routes() -> Iterator[Declared]:
    """All routes of the current Flask app."""
    for rule in sys.modules["flask"].current_app.url_map.iter_rules():
        for method in rule.methods or ("GET",):
            if method != "OPTIONS" or not getattr(rule, "provide_automatic_options", False):
                yield Declared(rule.rule, method, _layers_of_view(rule.endpoint, method))


def included_routes(router: Any) -> Iterator[Any]:
    """The routes of a FastAPI or Starlette app, with those of its included routers and mounted apps."""
    # Older releases of FastAPI keep included routes in one list.
    flattened = getattr(sys.modules.get("fastapi.routing"), "iter_route_contexts", iter)
    for route in flattened(getattr(router, "routes", ())):
        yield route
        if getattr(route, "app", None) is not router:  # an app may be mounted in itself, under a prefix
            yield from included_routes(route)


def inclusions_of(app: object, route: Any) -> list[Any]:
    """Each form in which `app` serves `route`, with the settings and dependencies that its routers have added."""
    return [each for each in included_routes(app) if getattr(each, "original_route", each) is route] or [route]


def asgi_routes(routes: list[Any]) -> Iterator[Declared]:
    """Each method of these `routes` of FastAPI or Starlette."""
    for route in routes:
        for method in getattr(route, "methods", None) or ():
            yield Declared(getattr(route, "original_route", route).path, method, layers_of(route.endpoint))
