"""The place of a function in its source file, the same on every version of Python.

The place is the line on which the function begins, and the span of the last expression of its body. The span tells two
lambdas on one line apart.

Decision: the span comes from the syntax tree. The positions of instructions differ between versions of Python, and a
key that depended on them would hide a result from `invalidate` during an upgrade. The rules below select the span that
the last instruction has in Python 3.11 for nearly all functions, because stored keys of release 0.2.0 contain that one.
"""

from __future__ import annotations

import ast
import functools
import warnings
from collections.abc import Iterator
from types import CodeType
from typing import Any, Final, TypeAlias

__all__ = ["place"]

Span: TypeAlias = tuple[int, int, int, int]
"""First line, last line, first column, last column: the order of `CodeType.co_positions`."""

_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)


def place(code: CodeType, source: str) -> tuple[object, ...]:
    """The place of `code` in `source`, the text of its file. Without a text it depends on the version of Python."""
    spans: list[Any] = [span for span in code.co_positions() if None not in span]
    found = _functions(source).get((code.co_firstlineno, code.co_name), [])
    if len(found) > 1:  # lambdas, perhaps one inside another
        found = sorted((each for each in found if _is_source_of(each, code, spans)), key=lambda each: each.col_offset)
    if not found:
        return code.co_firstlineno, max(spans, default=None)
    body = found[-1].body if isinstance(found[-1].body, list) else [found[-1].body]
    return code.co_firstlineno, max(span for part in body for span in _spans(part))


def _is_source_of(function: Any, code: CodeType, spans: list[Span]) -> bool:
    """Whether the body of the lambda `function` holds all instructions of `code`."""
    real = [span for span in spans if span[3]]
    if real:
        return all(_holds(_span(function.body), span) for span in real)
    # In Python 3.12 and 3.13, the only instruction of `lambda: 1` has no columns.
    if not _is_constant(function.body):
        return False
    compiled = compile(ast.Expression(function), "", "eval").co_consts
    own = next(each for each in compiled if isinstance(each, CodeType))
    return (repr(own.co_consts), own.co_varnames) == (repr(code.co_consts), code.co_varnames)


def _holds(outer: Span, inner: Span) -> bool:
    return (outer[0], outer[2]) <= (inner[0], inner[2]) and (inner[1], inner[3]) <= (outer[1], outer[3])


@functools.lru_cache(maxsize=4)
def _functions(source: str) -> dict[tuple[int, str], list[Any]]:
    """The functions in `source`, by first line and name."""
    try:
        with warnings.catch_warnings(action="ignore"):  # the import of the file has shown them
            tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):  # the file has changed since it was imported
        return {}
    found: dict[tuple[int, str], list[Any]] = {}
    for node in ast.walk(tree):
        if isinstance(node, _FUNCTIONS):
            line = min(each.lineno for each in (node, *getattr(node, "decorator_list", ())))
            found.setdefault((line, getattr(node, "name", "<lambda>")), []).append(node)
    return found


def _span(node: Any) -> Span:
    return node.lineno, node.end_lineno, node.col_offset, node.end_col_offset


def _spans(root: ast.AST) -> Iterator[Span]:
    """The spans of the statements and expressions in `root` that the function itself evaluates."""
    ahead = [root]
    while ahead:
        node = ahead.pop()
        if isinstance(node, ast.JoinedStr):  # the spans of its parts differ between versions
            yield _span(node)
            if node.lineno == node.end_lineno:
                ahead += [part.value for part in node.values if isinstance(part, ast.FormattedValue)]
            continue
        if isinstance(node, ast.stmt | ast.expr):
            yield _span(node)
        if isinstance(node, _COMPREHENSIONS):
            ahead.append(node.generators[0].iter)
        elif isinstance(node, ast.Dict) and len(node.keys) > 1 and all(map(_is_constant, node.keys)):
            ahead += node.values
        elif not isinstance(node, (*_FUNCTIONS, ast.ClassDef)) and not _is_folded(node):
            ahead += ast.iter_child_nodes(node)


def _is_constant(node: ast.AST | None) -> bool:
    if isinstance(node, ast.Tuple):
        return all(map(_is_constant, node.elts))
    if isinstance(node, ast.UnaryOp):
        return _is_constant(node.operand)
    if isinstance(node, ast.BinOp):
        return _is_constant(node.right) and _is_constant(node.left)
    return isinstance(node, ast.Constant)


def _is_folded(node: ast.AST) -> bool:
    """Whether the compiler makes one constant of `node`."""
    if isinstance(node, ast.List | ast.Set):
        return len(node.elts) > 2 and all(map(_is_constant, node.elts))
    return _is_constant(node)
