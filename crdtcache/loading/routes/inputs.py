"""Finds which parts of a request a FastAPI route depends on, for the key of its pages.

It goes by what the route declares for each parameter.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple

from crdtcache.loading.keys.function_names import plain_name


class Input(NamedTuple):
    """One header, cookie or other value of a request. Without a name, it is all values of that part."""

    part: str
    name: str = ""


_WHOLE_REQUEST: Final = Input("request")
_PARTS: Final = ("path", "query", "header", "cookie", "body")
#: This dependency takes the request only to find the node of the app.
_NODE_DEPENDENCY: Final = "crdtcache.contrib.fastapi.current"


class RouteInputs:
    """Tells which headers, cookies and other parts of a request the parameters of one FastAPI `route` come from.

    The request of the ASGI `scope` was routed to it.
    """

    def __init__(self, route: Any, scope: Mapping[str, Any]) -> None:
        self._dependant = route.dependant
        self._in_path = scope.get("path_params", ())
        self.overrides = getattr(scope.get("app"), "dependency_overrides", {})

    def direct(self) -> dict[str, Input]:
        """The input of each parameter that takes one without a dependency."""
        return dict(self._fields(self._dependant))

    def by_parameter(self) -> dict[str, set[Input]]:
        """The inputs of each parameter."""
        inputs = {name: {each} for name, each in self._fields(self._dependant)}
        for dependency in self._dependant.dependencies:
            if dependency.name is not None:  # those of `dependencies=[...]` give the route no value
                inputs[dependency.name] = set(self._of_dependency(dependency, ()))
        return inputs

    def _fields(self, dependant: Any) -> Iterator[tuple[str, Input]]:
        for part in _PARTS:
            for field in getattr(dependant, f"{part}_params"):
                # A route does not know the parameters in the prefix of its router, and lists them with the query.
                if part == "query" and field.alias in self._in_path:
                    yield field.name, Input("path", field.alias)
                else:
                    yield field.name, _named(part, field.alias)

    def _of_dependency(self, dependency: Any, known: Collection[object]) -> Iterator[Input]:
        if dependency.call in known or plain_name(dependency.call) == _NODE_DEPENDENCY:
            return
        if dependency.request_param_name or dependency.http_connection_param_name:
            yield _WHOLE_REQUEST
        yield from (each for _, each in self._fields(dependency))
        for inner in dependency.dependencies:
            yield from self._of_dependency(inner, known)
        if self.overrides and (override := self.overrides.get(dependency.call)):
            describe = sys.modules["fastapi.dependencies.utils"].get_dependant
            yield from self._of_dependency(describe(path=dependency.path, call=override), [*known, dependency.call])


def _named(part: str, name: str) -> Input:
    return Input(part, name.lower() if part == "header" else name)
