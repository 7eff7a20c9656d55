"""Finds the variables that a function uses without running it, to tell whether it can run in the background."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Iterator
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

_MOST_FUNCTIONS: Final = 50


def named_by(function: Any) -> Iterator[tuple[str, object]]:
    """Each name in `function`, with the global variable that it stands for; with None if there is no such variable.

    The search goes on in the global functions and modules that it names, if they belong to the same package.
    """
    root = defined(function)
    if root is None:
        return
    package, functions = _package(root.__module__), [root]
    for each in functions:
        names = _names(each.__code__)
        found = [(name, each.__globals__.get(name)) for name in names]
        for _, value in found.copy():
            if type(value) is ModuleType and _package(value.__name__) == package:
                found += [(name, vars(value)[name]) for name in names if name in vars(value)]
        yield from found
        for _, value in found:
            helper = defined(value)
            is_new = helper not in functions and len(functions) < _MOST_FUNCTIONS
            if helper is not None and is_new and _package(helper.__module__) == package:
                functions.append(helper)


def defined(function: Any) -> FunctionType | None:
    """The `def` or `lambda` behind decorators, bound methods and partials. None for any other object."""
    kind = type(function)  # `isinstance` would evaluate a lazy proxy
    if kind is MethodType:
        return defined(function.__func__)
    if issubclass(kind, functools.partial):
        return defined(function.func)
    if kind is not FunctionType:
        return None
    inner = inspect.unwrap(function)
    return inner if type(inner) is FunctionType else defined(inner)


def _names(code: CodeType) -> list[str]:
    nested = [name for each in code.co_consts if isinstance(each, CodeType) for name in _names(each)]
    return [*code.co_names, *code.co_freevars, *nested]


def _package(module: str | None) -> str:
    return (module or "").partition(".")[0]
