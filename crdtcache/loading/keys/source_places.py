"""Says where a function is defined, in terms that are the same in every process and on every version of Python."""

import ast
import functools
import hashlib
import linecache
import marshal
import sys
import warnings
from collections.abc import Iterator
from pathlib import Path
from types import CodeType
from typing import Any, Final

type Span = tuple[int, int, int, int]
"""First line, last line, first column, last column: the order of `CodeType.co_positions`."""

_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)


def module_name(name: str) -> str:
    """The module `name`, with "__main__" replaced by the script's importable name, so that all processes agree."""
    # In a child process of `multiprocessing`, the main script is called "__mp_main__".
    if name in ("__main__", "__mp_main__"):
        module = sys.modules.get(name)
        spec, file = getattr(module, "__spec__", None), getattr(module, "__file__", None)
        if spec is not None:
            return str(spec.name)
        if file:
            return Path(file).stem
    return name


def source_place(function: Any, code: CodeType) -> list[object]:
    """A digest of the file that defines `function`, and the `place` of its `code` in that file."""
    text = _source(function, code)
    return [_digest(text, code), place(code, text)]


def _source(function: Any, code: CodeType) -> str:
    """The text of the file, or notebook cell, that defines the function; empty if there is none."""
    linecache.checkcache(code.co_filename)
    return "".join(linecache.getlines(code.co_filename, getattr(function, "__globals__", None)))


def _digest(text: str, code: CodeType) -> bytes:
    """A digest of the source of a function; of its code where there is no text."""
    # Version 0 of the `marshal` format is used, because it gives the same bytes for the same code in every process.
    return hashlib.blake2b(text.encode("utf-8", "replace") or marshal.dumps(code, 0), digest_size=16).digest()


def place(code: CodeType, source: str) -> tuple[object, ...]:
    """The place of `code` in `source`, the text of its file. Without a text it depends on the version of Python.

    The place is the line on which the function begins, and the span of the last expression of its body. The span tells
    two lambdas on one line apart.

    Decision: the span comes from the syntax tree. The positions of instructions differ between versions of Python, and
    a key that depended on them would hide a result from `invalidate` during an upgrade. Stored keys contain the span
    that the rules below select, so those must not change.
    """
    spans: list[Any] = [span for span in code.co_positions() if None not in span]
    found = _functions(source).get((code.co_firstlineno, code.co_name), [])
    # Several lambdas begin on this line. Choose the innermost one that contains the instructions of `code`.
    if len(found) > 1:
        found = sorted((each for each in found if _is_source_of(each, spans)), key=lambda each: each.col_offset)
    if not found:
        return code.co_firstlineno, max(spans, default=None)
    body = found[-1].body if isinstance(found[-1].body, list) else [found[-1].body]
    return code.co_firstlineno, max(span for part in body for span in _spans(part))


def _is_source_of(function: Any, spans: list[Span]) -> bool:
    """Whether the body of the lambda `function` holds all instructions, which have these `spans`."""
    real = [span for span in spans if span[3]]
    return bool(real) and all(_holds(_span(function.body), span) for span in real)


def _holds(outer: Span, inner: Span) -> bool:
    return (outer[0], outer[2]) <= (inner[0], inner[2]) and (inner[1], inner[3]) <= (outer[1], outer[3])


@functools.lru_cache(maxsize=4)
def _functions(source: str) -> dict[tuple[int, str], list[Any]]:
    """The functions in `source`, by first line and name."""
    try:
        with warnings.catch_warnings(action="ignore"):  # importing the file has already shown its warnings
            tree = ast.parse(source)
    except SyntaxError, ValueError, RecursionError:  # the file has changed since it was imported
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
        # Python versions disagree on the positions of an f-string's parts. Use only the whole string and, if it is on
        # one line, the expressions in it.
        if isinstance(node, ast.JoinedStr):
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
