"""Runs a module once for each process, except for what can be defined only once.

All processes share their libraries, and some of those refuse a second definition, as of a table or a metric. So if a
library rejects a top-level statement that has succeeded before, its first result serves all copies. Enums and
exceptions are shared too, because tables and tests refer to them by identity.
"""

import __future__

import ast
import dis
import sys
import traceback
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from enum import Enum
from functools import cached_property
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any, Final

from crdtcache.testing.virtual.scheduler import here
from crdtcache.testing.virtual.system import collect_garbage


@dataclass
class TopStatement:
    """One top-level statement of a module, compiled alone so that each copy of the module can run it or reuse its first
    results. `results` has the names that its first run has bound, in the module `defined_in`.
    """

    code: CodeType
    names: list[str]
    syntax: ast.stmt
    defined_in: ModuleType | None = None
    results: dict[str, Any] = field(default_factory=dict)
    is_rejected_class: bool = False

    def note_run(self, module: ModuleType) -> None:
        """Record `module` as the one that ran this statement, and the values that the statement has bound there."""
        self.defined_in = module
        self.results = {name: vars(module)[name] for name in self.names if name in vars(module)}

    def run(self, module: ModuleType) -> None:
        """Execute this statement with the globals of `module`, as an import does."""
        exec(self.code, vars(module))  # noqa: S102

    @cached_property
    def defines_a_class(self) -> bool:
        """Whether this statement is a `class` statement, or a block that contains one."""
        return any(each.opname == "LOAD_BUILD_CLASS" for each in dis.get_instructions(self.code))

    @cached_property
    def texts(self) -> set[str]:
        """The string literals in this statement, among which may be the names of environment variables that it
        reads.
        """
        literals = (each.value for each in ast.walk(self.syntax) if isinstance(each, ast.Constant))
        return {each for each in literals if isinstance(each, str)}

    @property
    def is_shared(self) -> bool:
        """Whether this top-level statement runs only once, although each simulated process imports its module anew.

        The other processes then get the objects that the first run has defined. That holds for an enum or an exception
        class, which is compared by identity, and for a class that a library has refused to define twice.
        """
        is_bare_class = isinstance(self.syntax, ast.ClassDef) and not self.syntax.decorator_list
        return self.is_rejected_class or (is_bare_class and any(map(_counts_by_identity, self.results.values())))


def _counts_by_identity(result: Any) -> bool:
    return issubclass(type(result), type) and issubclass(result, Enum | BaseException)


class ModuleSource(Loader):
    """A loader that runs one source file statement by statement, once for each simulated process. A definition that a
    library refuses to repeat is shared instead. `is_own` says which modules belong to the service.
    """

    def __init__(self, path: str, text: bytes, is_own: Callable[[str], bool]) -> None:
        self.text = text
        self.statements = list(_compiled(path, text))
        self._is_own = is_own

    def run(self, module: ModuleType, on_shared: Callable[[TopStatement], object] = lambda _: None) -> None:
        """Run the file's statements to fill the globals of `module`. A statement that can be run only once, such as the
        definition of an ORM table, gives its first results instead, and is passed to `on_shared`.
        """
        for statement in self.statements:
            if isinstance(statement.syntax, ast.Import | ast.ImportFrom):
                statement.run(module)
            elif statement.defined_in is None:
                statement.run(module)
                statement.note_run(module)
            elif statement.is_shared or not self._run_again(statement, module):
                vars(module).update(statement.results)
                on_shared(statement)

    def _run_again(self, statement: TopStatement, module: ModuleType) -> bool:
        """Run `statement` in another copy of its module. Returns False if a library rejects that, as an ORM does with a
        second definition of a table.

        If the statement has blocked on anything, such as a socket, its error is raised instead. Another simulated
        process or an injected fault may then be the cause.
        """
        waits = _waits()
        # A library may warn of a second class before it rejects it.
        quiet = (
            warnings.catch_warnings(action="ignore") if isinstance(statement.syntax, ast.ClassDef) else nullcontext()
        )
        try:
            with quiet:
                statement.run(module)
        except Exception as error:
            if waits != _waits() or not self._is_of_a_library(error):
                raise
        else:
            return True
        if statement.defines_a_class:
            statement.is_rejected_class = True
            collect_garbage()  # because the library may still know the half-made class by a weak reference
        return False

    def _is_of_a_library(self, error: Exception) -> bool:
        """Whether a third-party library has raised `error`, as when it refuses a second definition.

        Errors of files and databases do not count, because real processes share those too, and would get the same.
        """
        if isinstance(error, OSError) or any(kind.__name__ == "DatabaseError" for kind in type(error).__mro__):
            return False
        *_, (frame, _) = traceback.walk_tb(error.__traceback__)
        raiser = frame.f_globals.get("__name__", "")
        return not self._is_own(raiser) and raiser.partition(".")[0] not in {"crdtcache", *sys.stdlib_module_names}

    def create_module(self, _spec: ModuleSpec) -> ModuleType | None:
        """The import system's hook that chooses the module object to fill, when a module is imported after a simulation
        has run it already.

        If the module defines a class, the object from that first run is reused. The class may be reused too, and its
        methods look up their globals in that object. Otherwise this returns None, which asks for a new module.
        """
        return next((statement.defined_in for statement in self.statements if statement.defines_a_class), None)

    def exec_module(self, module: ModuleType) -> None:
        """The import system's hook: run the module's statements in `module`."""
        self.run(module)


def _waits() -> int:
    return 0 if here.task is None else here.task.waits


def define_again(module: ModuleType, name: str) -> object:
    """Create a second value for the global `name`, by running again only the statements that bind it.

    This is for a module that cannot be copied as a whole.
    """
    path = str(module.__file__)
    results: dict[str, object] = {}
    for statement in _compiled(path, Path(path).read_bytes()):
        if name in statement.names:
            exec(statement.code, vars(module), results)  # noqa: S102
    return results.get(name)


def _compiled(path: str, text: bytes) -> Iterator[TopStatement]:
    flags = 0
    for index, node in enumerate(ast.parse(text, path).body):
        if index and isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            continue  # on its own, it would become the docstring
        code = compile(ast.Module([node], []), path, "exec", flags, dont_inherit=True)
        flags |= code.co_flags & __future__.annotations.compiler_flag
        names = [each.argval for each in dis.get_instructions(code) if each.opname in ("STORE_NAME", "STORE_GLOBAL")]
        yield TopStatement(code, names, node)


class _LaterImports(MetaPathFinder):
    """An import hook for modules that a simulation was the first to run. When a later test imports one, the hook reuses
    the definitions that libraries would refuse a second time, such as ORM tables.
    """

    def __init__(self) -> None:
        self.names: set[str] = set()

    def find_spec(self, name: str, path: Sequence[str] | None, target: object = None) -> ModuleSpec | None:
        if name not in self.names or target is not None:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None or (source := _known(spec)) is None:
            return None
        self.names.remove(name)
        spec.loader = source
        return spec


_sources: Final[dict[tuple[str, str | None], ModuleSource]] = {}  # they last as long as the registries of libraries
_later_imports: Final = _LaterImports()


def _known(spec: ModuleSpec) -> ModuleSource | None:
    source = _sources.get((spec.name, spec.origin))
    if source is None or source.text != Path(str(spec.origin)).read_bytes():
        return None
    return source


def source_of(spec: ModuleSpec, original: ModuleType | None, is_own: Callable[[str], bool]) -> ModuleSource | None:
    """The `ModuleSource` that runs a copy of the module `spec` for a simulated process, or None if the module is no
    plain Python file. `original` is the test's own copy, if it has one, which counts as the first run.
    """
    if spec.origin is None or type(spec.loader) not in (SourceFileLoader, ModuleSource):
        return None
    spec.loader = SourceFileLoader(spec.name, spec.origin)
    source = _known(spec) or ModuleSource(spec.origin, Path(spec.origin).read_bytes(), is_own)
    _sources[spec.name, spec.origin] = source
    if original is not None:
        for statement in source.statements:
            statement.note_run(original)
        _later_imports.names.discard(spec.name)
    else:
        _later_imports.names.add(spec.name)
        if _later_imports not in sys.meta_path:
            sys.meta_path.insert(0, _later_imports)
    return source
