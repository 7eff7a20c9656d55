"""The classes that annotations name, resolved hint by hint.

A name in a hint may be undefined when a decorator runs. It may be defined further down in its module, be local to a
function, or be imported for type checkers only. Such a name hides no other class, not even one in the same hint:
`dict[Unknown, Order]` still names `Order`. `Hints` remembers the undefined names, and looks for them again when an
object of an unregistered class is written or read.
"""

import ast
import functools
import inspect
import sys
import typing
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final
lazy import annotationlib

from crdtcache.values.class_names import parametrized
from crdtcache.values.pydantic_models import described_fields

_MOST_UNDEFINED: Final = 10_000


def signature(function: Callable[..., object]) -> inspect.Signature:
    """The signature of `function`, without evaluating its annotations.

    From Python 3.14 on, a plain `inspect.signature` evaluates them, and raises for a name that is not defined yet.
    """
    return inspect.signature(function, annotation_format=annotationlib.Format.STRING)
    return inspect.signature(function)


def _annotations(owner: Any) -> list[object]:
    """The annotations of a function or of one class, as objects or as text."""
    # From Python 3.14 on, this evaluates the annotations, which may raise. The more tolerant formats below then apply.
    with suppress(Exception):
        return list(inspect.get_annotations(owner).values())
    found: list[object] = []
    # Try both formats: only FORWARDREF finds local classes, and only STRING keeps the whole text of a hint that
    # cannot be evaluated.
    for form in (annotationlib.Format.FORWARDREF, annotationlib.Format.STRING):
        with suppress(Exception):
            found += annotationlib.get_annotations(owner, format=form).values()
    return found


class Hints:
    """Finds the classes in annotations. `on_undefined` is called for each new name that is not defined yet."""

    def __init__(self, on_undefined: Callable[[], object]) -> None:
        self._on_undefined = on_undefined
        # `_undefined` maps each unresolved (module, name) to that module's variables. `_awaited` has the last part of
        # each such name, as `Order` for `models.Order`.
        self._undefined: dict[tuple[str, str], dict[str, Any]] = {}
        self._awaited: set[str] = set()

    def of_function(self, function: Any) -> list[type]:
        """The classes that the parameters and the result of `function` name."""
        function = inspect.unwrap(function)
        while isinstance(function, functools.partial):
            function = inspect.unwrap(function.func)
        if isinstance(function, type):
            return [function]
        if not inspect.isroutine(function):
            function = inspect.unwrap(type(function).__call__)
        variables, hints = getattr(function, "__globals__", {}), _annotations(function)
        if any("Self" in str(hint) for hint in hints):
            hints += function.__qualname__.split(".")[-2:-1]
        return [kind for hint in hints for kind in self._in_hint(hint, variables, {}, [])]

    def of_fields(self, kind: type) -> list[type]:
        """The classes that the fields of `kind` name."""
        described = [field.annotation for field in described_fields(kind).values()]
        # Include the generic class itself, because a function that is declared to return `Page[Item]` may return a
        # `Page`.
        if (generic := parametrized(kind)[0]) is not None:
            described.append(generic)
        return list(self._in_fields(kind, described, []))

    def awaits(self, name: str) -> bool:
        """Whether an annotation has a class of this name that could not be resolved."""
        return name in self._awaited

    def defined_since(self) -> list[type]:
        """The classes behind the names that were undefined, and are defined now."""
        found: list[type] = []
        for (module, name), variables in list(self._undefined.items()):
            if name.partition(".")[0] in variables and self._undefined.pop((module, name), None) is not None:
                found += self._in_hint(name, variables, {}, [])
        return found

    def _in_fields(self, kind: type, described: list[object], seen: list[object]) -> Iterator[type]:
        for base in kind.__mro__[:-1]:
            variables = getattr(sys.modules.get(base.__module__), "__dict__", {})
            for hint in described or _annotations(base):
                yield from self._in_hint(hint, variables, vars(base), seen)
            if described:
                return

    def _in_hint(
        self, hint: Any, variables: dict[str, Any], inner: Mapping[str, Any], seen: list[object]
    ) -> Iterator[type]:
        """The classes that one type hint names.

        Names are looked up in the module's `variables` and the class's `inner` ones. `seen` stops recursive aliases.
        """
        if isinstance(hint, typing.ForwardRef):
            hint = hint.__forward_arg__
        if any(hint is each or (isinstance(hint, str) and isinstance(each, str) and hint == each) for each in seen):
            return
        seen = [*seen, hint]
        parts: list[object] = []
        origin = typing.get_origin(hint)
        if isinstance(hint, str):
            with suppress(SyntaxError, ValueError):
                parts += self._evaluated(ast.parse(hint.strip(), mode="eval").body, variables, inner)
        elif origin is typing.Annotated:
            parts.append(typing.get_args(hint)[0])
        elif origin is not None:
            parts += [origin, *typing.get_args(hint)] if origin is not typing.Literal else []
        elif typing.is_typeddict(hint):
            yield from self._in_fields(hint, [], seen)
        elif isinstance(hint, type):
            yield hint
        elif type(hint).__module__ in ("typing", "typing_extensions"):
            # The hint may be a `type` alias, a NewType or a TypeVar. Search the type that it stands for or is bound to.
            for name in ("__value__", "__supertype__", "__bound__"):
                with suppress(Exception):  # `__value__` and `__bound__` are evaluated lazily, and may fail
                    parts.append(getattr(hint, name))
        for part in parts:
            yield from self._in_hint(part, variables, inner, seen)

    def _evaluated(self, node: ast.expr, variables: dict[str, Any], inner: Mapping[str, Any]) -> Iterator[object]:
        """Evaluate an annotation. If that fails, evaluate its parts, so that `dict[Unknown, Order]` yields `Order`."""
        text = ast.unparse(node)
        try:
            value = eval(text, variables, ChainMap(variables, dict(inner)))  # noqa: S307 - as `typing` does with hints
        except Exception:  # noqa: BLE001 - an annotation may hold anything
            if isinstance(node, ast.Name | ast.Attribute):
                self._remember(text, variables)
                return
            for part in ast.iter_child_nodes(node):
                if isinstance(part, ast.expr):
                    yield from self._evaluated(part, variables, inner)
        else:
            yield value

    def _remember(self, name: str, variables: dict[str, Any]) -> None:
        if len(self._undefined) < _MOST_UNDEFINED:
            self._undefined[variables.get("__name__", ""), name] = variables
            self._awaited.add(name.rpartition(".")[2])
            self._on_undefined()
