"""Caches the rendered answer of a route: `cached_response` for FastAPI, and `cached_view` for Flask.

    @app.get("/teams/{team}")
    @cached_response(cache, ttl="1m", tags=["team:{team}"])
    def members(team: int, user: CurrentUser) -> list[Member]: ...

Decision: a decorator directly above the function, and no middleware. A middleware would answer before authentication.
Here middleware, dependencies and hooks also run before a hit, and nothing that they add to the answer is stored.

`request_keys` says which requests share a page, and `pages` which answers may be stored. `page_cache` loads them
through a cached function, and `miss_causes` explains a route that never hits. `fastapi_routes` (with
`fastapi_rendering`) and `flask_views` fit these to the frameworks.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Unpack

try:
    import werkzeug  # noqa: F401
except ImportError as error:
    raise ImportError(f"{__name__} needs Werkzeug ({error}): pip install 'crdtcache[responses]'") from error

from crdtcache import Node
from crdtcache.contrib.responses.page_cache import Options, check_options

__all__ = ["cached_response", "cached_view"]


def cached_response(
    cache: Node[Any, Any], **options: Unpack[Options]
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Decorator: cache the answers of a FastAPI route to GET and HEAD. The result is always a coroutine function.

    Requests share an answer if they have the same method, URL, arguments, session and headers.

    - `vary`: the only headers that matter. With `vary=[]`, all users who pass the dependencies and have the same
      arguments and `tags` share an answer. The session counts only if "Cookie" is named.
    - `ignore`: the parameters that do not matter. A plain database session needs no mention.
    - `ttl`, `tags`, `stale_ttl`, `stale_on`, `refresh_ahead`, `single_flight`, `version`, `regional`, `source_lag` and
      `partition_ttl`: as in `Node.cached`. A refresh runs in a request, and never in the background.

    Raises `ConfigError` for an invalid option.
    """
    from crdtcache.contrib.responses.fastapi_routes import CachedRoute

    check_options("cached_response", cache, options)
    return lambda function: CachedRoute(cache, function, options).endpoint()


def cached_view(
    cache: Node[Any, Any], **options: Unpack[Options]
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Decorator: as `cached_response`, for a view of Flask. Put it below `login_required` and all other checks."""
    from crdtcache.contrib.responses.flask_views import CachedView

    check_options("cached_view", cache, options)
    return lambda function: CachedView(cache, function, options).view()
