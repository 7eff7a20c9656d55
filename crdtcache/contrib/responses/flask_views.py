"""`cached_view`: the function that Flask calls in place of a view, after all hooks and outer decorators."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from typing import Any

from flask import current_app, request, session
from flask.sessions import SecureCookieSessionInterface
from flask.views import View
from werkzeug.exceptions import HTTPException

from crdtcache import Node
from crdtcache.contrib.responses.page_cache import Options, PageCache, Visit
from crdtcache.contrib.responses.pages import Page, may_use_cache
from crdtcache.contrib.responses.request_keys import RequestKey
from crdtcache.loading.functions.cached import check_function
from crdtcache.loading.routes.find_view import flask_view
from crdtcache.loading.routes.side_effects import flask_effects


class CachedView:
    """The cache around the view `function`."""

    def __init__(self, cache: Node[Any, Any], function: Callable[..., Any], options: Options) -> None:
        check_function(function, "cached_view")
        self._function = function
        self._pages = PageCache(cache, function, options, is_async=False)

    def view(self) -> Callable[..., Any]:
        """The function to give to Flask."""

        @functools.wraps(self._function)
        def view(*args: Any, **kwargs: Any) -> Any:
            if view not in flask_view():  # other code calls the view, and wants its result as it is
                return self._function(*args, **kwargs)
            return self._serve(args, kwargs)

        return view

    def _serve(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        run = current_app.ensure_sync(self._function)
        if (key := self._key(args, kwargs)) is None:
            return run(*args, **kwargs)
        visit = _ViewVisit(run, args, kwargs)
        page = self._pages.get(key, visit)
        if page is None:
            visit.response.headers.setdefault(*visit.cache_status())
            return visit.response
        page = page.answering(request.headers.get("If-None-Match"))
        return current_app.response_class([page.body], page.status, [*page.headers, visit.cache_status()])

    def _key(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> RequestKey | None:
        headers = {name.lower(): value for name, value in request.headers}
        if not may_use_cache(request.method, headers):
            return None
        target = (request.method, request.scheme, request.host, request.root_path, request.path, request.query_string)
        given = self._pages.parameters.bound(args, kwargs) if args else kwargs
        arguments = {name: argument for name, argument in given.items() if not isinstance(argument, View)}
        if self._pages.vary.is_default:
            arguments["REMOTE_USER"] = request.remote_user  # whom the web server has authenticated
        content = ""
        if self._pages.vary.holds("cookie"):
            content = repr(sorted(map(repr, session.items())))
            headers["cookie"] = _without_time_of_signing(headers.get("cookie", ""))
        return self._pages.key(target, headers.items(), arguments, content)


def _without_time_of_signing(cookies: str) -> str:
    """Cut the time and the signature from the cookie of a permanent session, which Flask renews in each response.

    A forged or expired cookie still gets another key, because its session is empty.
    """
    interface = current_app.session_interface
    if not (session.permanent and type(interface) is SecureCookieSessionInterface):
        return cookies
    name = re.escape(interface.get_cookie_name(current_app))
    return re.sub(rf"((?:^|; ){name}=\.?[\w-]+)\.[\w-]+\.[\w-]+(?=;|$)", r"\1", cookies, count=1)


class _ViewVisit(Visit):
    def __init__(self, run: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        super().__init__(args, kwargs)
        self._run = run

    def render(self) -> Page | None:
        self.has_run = True
        before = flask_effects()
        try:
            self.response = response = current_app.make_response(self._run(*self.args, **self.kwargs))
        except HTTPException as error:
            if (error.code or 0) >= 500:
                raise
            self.refusal = error
            return None
        self.note_changes(before, flask_effects())
        if vars(response).get("_on_close"):
            self.side_effect = "calls call_on_close"
        if response.is_streamed or response.direct_passthrough:
            return None
        headers = [(name.lower(), value) for name, value in response.headers]
        return Page(response.status_code, headers, response.get_data())
