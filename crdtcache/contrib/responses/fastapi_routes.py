"""`cached_response`: the endpoint that FastAPI calls in place of a route's function, after all dependencies."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Iterable
from typing import Annotated, Any, Final, NamedTuple, get_args, get_origin

from fastapi import Request, Response, params
from fastapi.dependencies.utils import get_typed_return_annotation, get_typed_signature
from starlette.background import BackgroundTasks
from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.types import Scope

from crdtcache import Node
from crdtcache.contrib.responses.fastapi_rendering import Renderer
from crdtcache.contrib.responses.page_cache import Options, PageCache, Visit
from crdtcache.contrib.responses.pages import ASK_EACH_TIME, Headers, Page, may_use_cache
from crdtcache.contrib.responses.request_keys import RequestKey
from crdtcache.loading.functions.cached import check_function, is_async
from crdtcache.loading.refresh.caller_state import is_connection
from crdtcache.loading.routes.find_view import layers_of
from crdtcache.loading.routes.inputs import RouteInputs
from crdtcache.loading.transactions import tracking

#: FastAPI gives each of these to one parameter only. So the endpoint adds a parameter if the function has none.
_NEEDED: Final = (Request, Response, BackgroundTasks)
_URL: Final = ("method", "scheme", "root_path", "path", "raw_path", "query_string")


class _RouteFacts(NamedTuple):
    """What is known of one route that leads to the function."""

    app: object
    renderer: Renderer
    #: The parameters whose dependencies take nothing from the request.
    plain: set[str]


class CachedRoute:
    """The cache around the route `function`."""

    def __init__(self, cache: Node[Any, Any], function: Callable[..., Any], options: Options) -> None:
        check_function(function, "cached_response")
        self._function = function
        self._is_async = any(map(is_async, layers_of(function)))
        self._run = function if self._is_async else functools.partial(_in_a_thread, function)
        self._pages = PageCache(cache, function, options, is_async=True)
        self._declared = get_typed_signature(function).parameters
        self._needed = {_parameter_for(kind, self._declared.values()): kind for kind in _NEEDED}
        self._added = [name for name in self._needed if name not in self._declared]

    def endpoint(self) -> Callable[..., Any]:
        """The function to give to FastAPI."""

        @functools.wraps(self._function)
        async def endpoint(*args: Any, **kwargs: Any) -> Any:
            return await self._serve(args, kwargs)

        by_name = inspect.Parameter.KEYWORD_ONLY
        added = [inspect.Parameter(name, by_name, annotation=self._needed[name]) for name in self._added]
        parameters = sorted([*self._declared.values(), *added], key=lambda parameter: parameter.kind)
        result = get_typed_return_annotation(self._function)
        vars(endpoint)["__signature__"] = inspect.Signature(parameters, return_annotation=result)
        return endpoint

    async def _serve(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        needed: list[Any] = [kwargs.get(name) for name in self._needed]
        request, additions, tasks = needed
        for name in self._added:
            kwargs.pop(name, None)
        is_direct_call = request is None or additions is None or tasks is None
        placement = None if is_direct_call else self._placement(request.scope)
        if placement is None or additions.status_code:
            return await self._run(*args, **kwargs)
        headers = _decoded(request.scope["headers"])
        by_name = dict(headers)
        key = None
        if may_use_cache(request.scope["method"], by_name):
            key = self._key(request, headers, self._arguments(placement, args, kwargs))
        if key is None:
            return await self._run(*args, **kwargs)
        visit = _RouteVisit(self._run, args, kwargs, placement.renderer, _RequestObjects(request, additions, tasks))
        page = await self._pages.aget(key, visit)
        if page is None:
            return visit.own_response()
        return visit.response_from(page.answering(by_name.get("if-none-match")))

    def _placement(self, scope: Scope) -> _RouteFacts | None:
        """None if the request has another route, which calls the function or depends on it, and wants its data."""
        if (route := scope.get("route")) is None:
            return None
        known: dict[CachedRoute, _RouteFacts] = vars(route).setdefault("_crdtcache_placements", {})
        app = scope.get("app")
        if self not in known or known[self].app is not app:
            if self._function not in layers_of(route.endpoint):
                return None
            plain = {name for name, inputs in RouteInputs(route, scope).by_parameter().items() if not inputs}
            known[self] = _RouteFacts(app, Renderer(app, route, is_async=self._is_async), plain)
        return known[self]

    def _arguments(self, placement: _RouteFacts, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        """The arguments that the answer may depend on."""
        arguments = dict(self._pages.parameters.bound(args, kwargs) if args else kwargs)
        for name in self._needed:
            arguments.pop(name, None)
        for name in placement.plain.intersection(arguments):
            if isinstance(arguments[name], Node) or is_connection(arguments[name]):
                del arguments[name]
        return arguments

    def _key(self, request: Request, headers: Headers, arguments: dict[str, Any]) -> RequestKey | None:
        scope = request.scope
        target = (*map(scope.get, _URL), *[value for name, value in headers if name == "host"])
        session = ""
        if "session" in scope and self._pages.vary.holds("cookie"):
            session = repr(request.session)
        return self._pages.key(target, headers, arguments, session)


class _RequestObjects(NamedTuple):
    """The objects that FastAPI gives to a route and to all of its dependencies."""

    request: Request
    #: The `Response` argument, whose status and headers FastAPI adds to the answer.
    additions: Response
    tasks: BackgroundTasks


class _RouteVisit(Visit):
    def __init__(
        self,
        run: Callable[..., Awaitable[Any]],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        renderer: Renderer,
        exchange: _RequestObjects,
    ) -> None:
        super().__init__(args, kwargs)
        self._run = run
        self._renderer = renderer
        self._exchange = exchange
        self._of_dependencies = list(exchange.additions.raw_headers)

    async def render(self) -> Page | None:
        self.has_run = True
        request, additions, _ = self._exchange
        before = self._state()
        try:
            result = await self._run(*self.args, **self.kwargs)
        except HTTPException as error:
            if error.status_code >= 500:
                raise
            self.refusal = error
            return None
        self.note_changes(before, self._state())
        if isinstance(result, Response):
            self.response = result
            return self._page(result.raw_headers, is_from_data=False)
        self.response = await self._renderer.render(request.scope, result, additions.status_code)
        of_route = self.response.raw_headers + additions.raw_headers[len(self._of_dependencies) :]
        self.response.raw_headers += additions.raw_headers
        return self._page(of_route, is_from_data=True)

    def _state(self) -> dict[str, object]:
        request, additions, tasks = self._exchange
        return {
            "changes the session": repr(request.scope.get("session")),
            "adds a background task": len(tasks.tasks),
            "changes a header that a dependency has set": additions.raw_headers[: len(self._of_dependencies)],
        }

    def _page(self, headers: list[tuple[bytes, bytes]], *, is_from_data: bool) -> Page | None:
        response = self.response
        if response.background is not None:
            self.side_effect = "adds a background task"
        if not hasattr(response, "body"):
            return None
        return Page(response.status_code, _decoded(headers), bytes(response.body), is_from_data)

    def own_response(self) -> Any:
        """The response that suits only this request."""
        self.response.headers.setdefault(*self.cache_status())
        return self.response

    def response_from(self, page: Page) -> Response:
        """The response with `page`, and with the headers that the dependencies have set for this request."""
        headers = [*page.headers, self.cache_status()]
        if page.is_from_data and self._of_dependencies:
            added = _decoded(self._of_dependencies)
            if ASK_EACH_TIME in headers and "cache-control" in dict(added):
                headers.remove(ASK_EACH_TIME)
            headers = added + headers
        response = Response(page.body, page.status)
        response.raw_headers = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]
        return response


def _decoded(headers: Iterable[tuple[bytes, bytes]]) -> Headers:
    return [(name.lower().decode("latin-1"), value.decode("latin-1")) for name, value in headers]


async def _in_a_thread(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Run a plain function, and join the transactions that it leaves open, because its result may be uncommitted."""
    result, left_open = await run_in_threadpool(lambda: (function(*args, **kwargs), tracking.still_open()))
    for transaction in left_open:
        transaction.enter()
    return result


def _parameter_for(kind: type, parameters: Iterable[inspect.Parameter]) -> str:
    """The name of the parameter to which FastAPI gives its object of `kind`, or else a name for a new one."""
    for parameter in parameters:
        hint = parameter.annotation
        hint, *notes = get_args(hint) if get_origin(hint) is Annotated else [hint]
        is_dependency = any(isinstance(note, params.Depends) for note in (*notes, parameter.default))
        if kind in getattr(hint, "__mro__", ()) and not is_dependency:
            return parameter.name
    return f"_crdtcache_{kind.__name__.lower()}"
