"""Loads the pages of one route through a cached function, which gives them single flight, stale time and tags.

Only a page passes from one request to another. Any other answer, and any error, stays with the request that got it, and
those that have waited for it run the route themselves.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, TypedDict

from crdtcache import Node
from crdtcache.config.times_and_sizes import MISSING, Seconds
from crdtcache.contrib._shared.internals import Internals
from crdtcache.contrib.responses.miss_causes import MissCauses
from crdtcache.contrib.responses.pages import Page
from crdtcache.contrib.responses.request_keys import RequestKey, Vary, argument_item
from crdtcache.errors import ConfigError, EncodeError
from crdtcache.loading.keys.call_keys import KeyOf, Tags, tag_maker
from crdtcache.loading.refresh.failure_backoff import Errors
from crdtcache.loading.routes.side_effects import State
from crdtcache.loading.transactions import tracking
from crdtcache.values.registry import register_result
from crdtcache.values.second_attempt import unless_failing


class Options(TypedDict, total=False):
    """The arguments of `cached_response`, which documents them."""

    ttl: Seconds | None
    vary: Collection[str] | None
    ignore: Collection[str]
    tags: Tags
    stale_ttl: Seconds
    stale_on: Errors
    refresh_ahead: float | None
    single_flight: bool
    version: int
    regional: bool
    source_lag: Seconds
    partition_ttl: Seconds | None


def check_options(decorator: str, cache: object, options: Mapping[str, object]) -> None:
    """Raises `ConfigError` for a mistake that `Node.cached` would not notice."""
    if not isinstance(cache, Node):
        raise ConfigError(f"{decorator} needs a Node, and got a {type(cache).__name__}: write @{decorator}(node, ...)")
    if unknown := options.keys() - Options.__annotations__.keys():
        raise ConfigError(f"{decorator} has no {min(unknown)}=; its options are {', '.join(Options.__annotations__)}")
    if callable(options.get("ttl")):
        raise ConfigError(f"ttl= of {decorator} is a time such as '1m', and no function")
    if isinstance(ignore := options.get("ignore"), str):
        raise ConfigError(f"ignore={ignore!r}: a list of parameter names, such as [{ignore!r}]")


class Visit:
    """One request to a cached route. Each framework has a subclass, which runs the route."""

    has_run = False
    #: The response that the route has given to this request.
    response: Any = None
    #: The HTTP error below 500 that it has raised instead. That is no outage, so no stale page may stand in for it.
    refusal: Exception | None = None
    #: What the route has done that a hit would not do.
    side_effect = ""

    def __init__(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self.args = args
        self.kwargs = kwargs

    def render(self) -> Any:
        """Run the route. Returns its `Page`, or None if it gives no whole body. For FastAPI, this is async."""
        raise NotImplementedError

    def note_changes(self, before: State, after: State) -> None:
        """Compare the state of the request before and after the run."""
        self.side_effect = next((effect for effect in before if before[effect] != after[effect]), "")

    def join_transactions(self) -> None:
        """Let the cache see the transactions of the sessions among the arguments, which other threads have begun."""
        tracking.current((*self.args, *self.kwargs.values()))

    def cache_status(self) -> tuple[str, str]:
        """The header of RFC 9211 that says whether the route has run."""
        if not self.has_run:
            return "cache-status", "crdtcache; hit"
        if self.response is None:  # the route has failed, and an old page stands in
            return "cache-status", "crdtcache; fwd=stale"
        return "cache-status", "crdtcache; fwd=miss"


class PageCache:
    """The stored pages of the route `function`."""

    def __init__(
        self, cache: Node[Any, Any], function: Callable[..., Any], options: Options, *, is_async: bool
    ) -> None:
        passed_on: dict[str, Any] = dict(options)
        self.vary = Vary(passed_on.pop("vary", None))
        self.parameters = KeyOf(function, passed_on.pop("ignore", ()))
        self._name = self.parameters.name
        self._warn_once = Internals(cache).warn_once
        self._causes = MissCauses()
        self._refreshes = bool(options.get("stale_ttl") or options.get("refresh_ahead"))
        register_result(function)
        self._tags_of = tag_maker(function, options.get("tags", ()))
        if self._tags_of is not None:
            passed_on["tags"] = lambda _digest, visit: self._tags(visit)
        # No refresh runs in the background, because the sessions of dependencies end with their request.
        cached = cache.cached(key=f"response:{self._name}:{{digest}}", cache_if=bool, background=False, **passed_on)
        self._load: Any = cached(self._loader(is_async=is_async))

    def _tags(self, visit: Visit) -> list[str]:
        return self._tags_of(visit.args, visit.kwargs) if self._tags_of else []

    def _digest(self, key: RequestKey, visit: Visit) -> str:
        """With `vary=`, the tags may name a user whom `key` lacks. Requests with different tags share no page."""
        if self.vary.is_default:
            return key.digest()
        return key.digest(self._tags(visit))

    def _loader(self, *, is_async: bool) -> Callable[..., Any]:
        """The function to cache. It has the name of the route, for logs and statistics."""

        def load(digest: str, visit: Visit) -> object:
            return self._to_store(digest, visit, visit.render())

        async def aload(digest: str, visit: Visit) -> object:
            return self._to_store(digest, visit, await visit.render())

        loader = aload if is_async else load
        loader.__module__, _, loader.__qualname__ = self._name.rpartition(".")
        return loader

    def key(
        self,
        target: tuple[object, ...],
        headers: Iterable[tuple[str, str]],
        arguments: Mapping[str, object],
        session: str,
    ) -> RequestKey | None:
        """The key of a request, or None if one of its arguments cannot be part of a key."""
        items = []
        for name in sorted(arguments.keys() - self.parameters.ignored):
            try:
                items.append((name, argument_item(arguments[name])))
            except EncodeError as error:
                self._warn_once(
                    f"argument {name} {self._name}",
                    f"an answer of {self._name} is not cached, because its argument {name} cannot be part of a key: "
                    f"{error}; give its class a __cache_key__, or write ignore=[{name!r}] if it is alike for all users",
                )
                return None
        return RequestKey(target, self.vary.select(headers), items, session)

    def get(self, key: RequestKey, visit: Visit) -> Page | None:
        """The page for `visit`. None if it has a response of its own instead. Raises what its route raises."""
        visit.join_transactions()
        stored = None
        try:
            stored = self._load(self._digest(key, visit), visit)
        except Exception:
            if self._is_at_fault(visit):
                raise
        if stored is None and not visit.has_run:
            visit.render()
        return self._outcome(key, visit, stored)

    async def aget(self, key: RequestKey, visit: Visit) -> Page | None:
        """As `get`, in trio or asyncio."""
        visit.join_transactions()
        stored = None
        try:
            stored = await self._load(self._digest(key, visit), visit)
        except Exception:
            if self._is_at_fault(visit):
                raise
        if stored is None and not visit.has_run:
            await visit.render()
        return self._outcome(key, visit, stored)

    def _is_at_fault(self, visit: Visit) -> bool:
        """Whether an error comes from the run or the tags of `visit`, and not from a run that it has waited for."""
        return visit.has_run or unless_failing(self._tags, visit) is None

    def _to_store(self, digest: str, visit: Visit, page: Page | None) -> list[object] | None:
        """The stored form of a `page` that `visit` has rendered. None if it suits only that request."""
        visit.join_transactions()
        status = getattr(visit.response, "status_code", 0)
        if status == 200:
            obstacle = "streams its body" if page is None else visit.side_effect or page.obstacle(self.vary)
            if page is not None and not obstacle:
                return page.completed(self.vary).stored()
            self._warn_once(f"unstored {self._name}", f"an answer of {self._name} is not cached: it {obstacle}")
        # A former page is no longer the route's answer, so it must not be served stale.
        if self._refreshes and status < 500 and self._load.peek(digest, visit) is not MISSING:
            self._load.invalidate(digest, visit)
        return None

    def _outcome(self, key: RequestKey, visit: Visit, stored: list[Any] | None) -> Page | None:
        if visit.refusal is not None:
            raise visit.refusal
        if stored is None:
            return None
        if not visit.has_run:
            self._causes.is_settled = True
        elif differing := self._causes.note(key):
            self._warn_once(
                f"never hits {self._name}",
                f"the route {self._name} has never had a hit, because requests for one URL differ in "
                f"{' and '.join(differing)}; if the answer does not depend on that, let vary= name all the headers "
                "that it does depend on, including those that identify the user, or put the argument in ignore=",
            )
        return Page.from_stored(stored)
