"""Names a cached function in its keys, so that all processes of a service share its results and no other gets them.

A module and a function name are not enough. Two services may each have a `main.get_item`. A decorator without
`functools.wraps` gives all functions below it one name. A function may be defined in a loop, once for each table. So
the name ends in a digest of the source file, the place in it, and the values from outside that the function uses:

>>> def reader(table):
...     return lambda row: f"{table} {row}"
>>> function_name(reader("user"), ()) != function_name(reader("order"), ())
True

A value that can change, or that has no encoding, is no part of the digest. Two functions that differ only in such a
value cannot be told apart, and the second one is refused (`FunctionNames.add`). A cached function among them counts as
the function that it runs, or by its `key=`. If a value is assigned below the function, the name is made when it is
first needed.

Decision: the whole source file, not the code of the function alone. Two services often have the same text in
`get_item`, and different data behind it. The price: a release that changes the file begins with an empty cache of its
functions, and `invalidate()` does not reach results of the release before. `key=` shares results between releases and
services.
"""

from __future__ import annotations

import ast
import functools
import hashlib
import linecache
import marshal
import sys
import warnings
import weakref
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from types import CellType, CodeType, FunctionType, MethodType
from typing import Any, Final, NamedTuple, TypeAlias

from crdtcache.errors import ConfigError, EncodeError, ValueTooLarge
from crdtcache.values.class_names import own_name
from crdtcache.values.format import encode_tree

#: The largest encoded value of a closure variable that still goes into the digest of a name, in bytes.
_LARGEST: Final = 32_768
_REMEMBERED: Final = 10_000

Span: TypeAlias = tuple[int, int, int, int]
"""First line, last line, first column, last column: the order of `CodeType.co_positions`."""

_FUNCTIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_COMPREHENSIONS: Final = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)


def _module(name: str) -> str:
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


def class_name(kind: type) -> str:
    """Module and name of a class, the same in every process."""
    # Python 3.13 defines the path classes in `pathlib._local`. Use "pathlib", so that all versions make the same keys.
    module = "pathlib" if kind.__module__ == "pathlib._local" else _module(kind.__module__)
    return f"{module}.{own_name(kind, class_name)}"


def has_identity(value: object) -> bool:
    """Whether the class of `value` has a `__cache_key__`.

    The object itself is not asked, because one with `__getattr__ = dict.get` seems to have every attribute.
    """
    return hasattr(value.__class__, "__cache_key__")


def identity(value: Any) -> tuple[str, Any]:
    """The class of an object that has a `__cache_key__`, and that key or the result of that method."""
    key = value.__cache_key__
    return class_name(value.__class__), key() if callable(key) else key


def plain_name(function: Any) -> str:
    """Module and name of a function, for messages and as the beginning of its keys."""
    while isinstance(function, functools.partial):
        function = function.func
    if not hasattr(function, "__qualname__"):
        function = function.__class__
    return f"{_module(function.__module__ or 'builtins')}.{function.__qualname__}"


class _Parts(NamedTuple):
    """Everything that distinguishes a function from others of its name, including the functions that it wraps."""

    # The functions that were visited, so that a recursive one is visited once.
    functions: list[object]
    # The parts that are equal in every process of the service. The digest is made from them.
    fixed: list[object]
    # The code objects. They are new after a reload, which tells a redefinition from a second function.
    codes: list[CodeType]
    others: list[tuple[str, object]]  # variables with values that can change or have no encoding
    later: list[CellType]  # variables without a value: their assignment may stand below the function


def _parts_of(function: Any, ignore: Collection[str]) -> _Parts:
    parts = _Parts([], [], [], [], [])
    _add_function(parts, function, ignore)
    return parts


def _add_function(parts: _Parts, function: Any, ignore: Collection[str]) -> None:
    if _is_cached(function):
        key_of = function.key_of
        # A cached function with `key=` is identified by its name and that `key=`, which covers all that its results
        # depend on. Its code and closure stay out of the digest.
        if not key_of.by_arguments:
            parts.fixed.extend([plain_name(function), getattr(key_of, "template", None)])
            _add_value(parts, "key", getattr(key_of, "make", None), ignore)
            for owner in function.args:
                _add_value(parts, "self", owner, ignore)
            return
        function, ignore = function.__wrapped__, {*ignore, *key_of.ignored}
    for number, each in enumerate(parts.functions):
        # A function that was already visited is recorded only by its number, which ends recursion.
        if function is each:
            parts.fixed.append(number)
            return
    parts.functions.append(function)
    code = getattr(function, "__code__", None)
    if isinstance(code, CodeType):
        parts.codes.append(code)
        text = _source(function, code)
        parts.fixed.extend([plain_name(function), _digest(text, code), place(code, text)])
    else:
        parts.fixed.append(plain_name(function))
    for name, value in _outside(function):
        if name not in ignore:
            _add_value(parts, name, value, ignore)


def _add_value(parts: _Parts, name: str, value: Any, ignore: Collection[str]) -> None:
    if isinstance(value, CellType):
        parts.later.append(value)
    elif isinstance(value, type):
        parts.fixed.append((name, class_name(value)))
        # A class that is defined inside a function is new in each call, under the same name. Keep the class itself too,
        # so that `FunctionNames.add` notices two cached functions that differ only in it.
        if "<locals>" in value.__qualname__:
            parts.others.append((name, value))
    elif isinstance(value, FunctionType | MethodType | functools.partial):
        parts.fixed.append(name)
        _add_function(parts, value, ignore)
        # None ends the parts of the inner function, so that different nestings give different digests.
        parts.fixed.append(None)
    elif has_identity(value):
        parts.fixed.append((name, identity(value)))
    else:
        try:
            written = encode_tree(value, _LARGEST)
            hash(value)
        except (EncodeError, ValueTooLarge):
            parts.others.append((name, value))
        # A mutable value, such as a list, may differ between processes, so it stays out of the digest.
        except TypeError:
            parts.others.append((name, written))
        else:
            parts.fixed.append((name, written.__class__.__name__, written))


def _is_cached(function: object) -> bool:
    return isinstance(function, functools.partial) and hasattr(function, "key_of")


def _outside(function: Any) -> Iterator[tuple[str, Any]]:
    """Yield the names and values that are bound into `function`: its closure, partial arguments or `self`."""
    if isinstance(function, functools.partial):
        yield "function", function.func
        yield from ((f"argument {number}", value) for number, value in enumerate(function.args))
        yield from function.keywords.items()
    elif isinstance(function, MethodType):
        yield "function", function.__func__
        yield "self", function.__self__
    elif isinstance(function, FunctionType):
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
            try:
                yield name, cell.cell_contents
            except ValueError:  # the variable is not assigned yet, such as the name of a recursive function
                yield name, cell
    elif hasattr(function, "__dict__"):
        yield from function.__dict__.items()
    else:  # written in C, such as "-".join, or an object with `__slots__`
        yield "function", function


def outer_names(function: Any) -> list[str]:
    """The names of the variables from outside that `function` uses."""
    return [name for name, _ in _outside(function.__wrapped__ if _is_cached(function) else function)]


def _source(function: Any, code: CodeType) -> str:
    """The text of the file, or notebook cell, that defines the function; empty if there is none."""
    linecache.checkcache(code.co_filename)
    return "".join(linecache.getlines(code.co_filename, getattr(function, "__globals__", None)))


def _digest(text: str, code: CodeType) -> bytes:
    """A digest of the source of a function; of its code where there is no text."""
    # Version 0 of the `marshal` format is used, because it gives the same bytes for the same code in every process.
    return hashlib.blake2b(text.encode("utf-8", "replace") or marshal.dumps(code, 0), digest_size=16).digest()


def function_name(function: Any, ignore: Collection[str]) -> str:
    """The name of `function` in keys. `ignore`: names of variables from outside that do not matter.

    Raises `EncodeError` if it depends on a value that cannot be part of a key.
    """
    parts = _parts_of(function, ignore)
    if parts.others:
        raise EncodeError(f"{plain_name(function)} uses {parts.others[0][0]}, which cannot be part of a key")
    return _named(function, parts)


def _named(function: Any, parts: _Parts) -> str:
    return f"{plain_name(function)}#{hashlib.blake2b(repr(parts.fixed).encode(), digest_size=8).hexdigest()}"


class FunctionNames:
    """The functions of one node by name, to refuse a second one that would be given the results of the first."""

    def __init__(self) -> None:
        self._taken: dict[str, tuple[list[CodeType], list[tuple[str, Callable[[], object]]]]] = {}

    def add(self, function: Any, ignore: Collection[str], *, needed: bool) -> tuple[str, list[CellType]]:
        """Register `function`. Returns its name in keys, and its closure variables that are not assigned yet.

        Assigning one of them changes the name. So while there are any, the returned name is empty unless it is `needed`
        now. Raises `ConfigError`, the caller's fault, if another function has this name. A function that is defined
        again, by a reloaded module or a notebook cell, takes the place of the first.
        """
        parts = _parts_of(function, ignore)
        if parts.later and not needed:
            return "", parts.later
        name = _named(function, parts)
        codes, others = self._taken.get(name, (None, []))
        if codes is not None and len(codes) == len(parts.codes) and all(map(_same, codes, parts.codes)):
            # Compare the two functions' closure variables that are not part of their name. Skip those that either
            # function lists in `ignore=`.
            before = [(each, value) for each, value in others if each not in ignore]
            after = [(each, value) for each, value in parts.others if each in dict(before)]
            pairs = zip(before, after, strict=False)
            differ = [each for (each, value), (_, own) in pairs if not _same(value(), own)]
            if differ:
                raise ConfigError(
                    f"a second {plain_name(function)} would be given the results of the first: they differ only in "
                    f"{', '.join(differ)}, which cannot be part of a key; pass it as an argument, leave it out with "
                    f"ignore={differ!r} if the results do not depend on it, or give each a key= of its own"
                )
        elif parts.others:
            if len(self._taken) >= _REMEMBERED:
                del self._taken[next(iter(self._taken))]
            self._taken[name] = parts.codes, [(each, _weak(value)) for each, value in parts.others]
        return name, parts.later


def _same(one: object, other: object) -> bool:
    return one is other or (isinstance(one, bytes) and one == other)


def _weak(value: Any) -> Callable[[], object]:
    """A weak reference to `value`, or a function that returns `value` if its type allows no weak references."""
    try:
        return weakref.ref(value)
    except TypeError:
        return lambda: value


def place(code: CodeType, source: str) -> tuple[object, ...]:
    """The place of `code` in `source`, the text of its file. Without a text it depends on the version of Python.

    The place is the line on which the function begins, and the span of the last expression of its body. The span tells
    two lambdas on one line apart.

    Decision: the span comes from the syntax tree. The positions of instructions differ between versions of Python, and
    a key that depended on them would hide a result from `invalidate` during an upgrade. The rules below select the span
    that the last instruction has in Python 3.11 for nearly all functions, because stored keys of release 0.2.0 contain
    that one.
    """
    spans: list[Any] = [span for span in code.co_positions() if None not in span]
    found = _functions(source).get((code.co_firstlineno, code.co_name), [])
    # Several lambdas begin on this line. Choose the innermost one that contains the instructions of `code`.
    if len(found) > 1:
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
    # In Python 3.12 and 3.13, a lambda that returns a constant has no column numbers in its code. Compile the
    # candidate, and compare its constants and parameters instead.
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
        with warnings.catch_warnings(action="ignore"):  # importing the file has already shown its warnings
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
