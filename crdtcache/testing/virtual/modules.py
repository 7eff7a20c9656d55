"""Gives each process its own copy of the service's modules, and so its own global node.

`sys.modules` has the copies of the running process, and the registry of stored classes has their classes. All other
modules are shared, such as libraries and a fake database.

Decision: these modules are loaded without Python's import lock. There is one lock for each name, and a process that
waits for its peers during the import would keep them from starting.
"""

from __future__ import annotations

import builtins
import importlib
import importlib.util
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from types import ModuleType
from typing import Any

from crdtcache.testing.virtual.patches import Patches
from crdtcache.testing.virtual.scheduler import Process, current, outside
from crdtcache.values import registry


@dataclass
class _Copies:
    modules: dict[str, ModuleType] = field(default_factory=dict)
    classes: dict[str, Any] = field(default_factory=dict)


class OwnModules:
    """The modules and packages with these `names`. `test` is the process that has those which are loaded now."""

    def __init__(self, names: Sequence[str], test: Process) -> None:
        self._prefixes = tuple(f"{name}." for name in names)
        self._shown = test
        self._classes: dict[str, Any] = vars(registry)["_named"]
        test.own(_Copies).modules = {name: module for name, module in list(sys.modules.items()) if self._is_own(name)}

    def install(self, patches: Patches) -> None:
        """Replace the `import` statement and `import_module`."""
        if self._prefixes:
            patches.function(builtins.__import__, partial(self._import, builtins.__import__))
            patches.function(importlib.import_module, partial(self._import_module, importlib.import_module))
            self._shown.scheduler.before_step = self._show

    def _is_own(self, name: str) -> bool:
        if not f"{name}.".startswith(self._prefixes):
            return False
        # Django registers each model and its admin once in an interpreter.
        return "django" not in sys.modules or {"models", "admin"}.isdisjoint(name.split(".")[1:])

    def _show(self, process: Process) -> None:
        if process is self._shown:
            return
        hidden = self._shown.own(_Copies)
        hidden.classes = {name: each for name, each in self._classes.items() if each.kind.__module__ in hidden.modules}
        for name in hidden.classes:
            del self._classes[name]
        for name in hidden.modules:
            sys.modules.pop(name, None)
            parent, _, child = name.rpartition(".")
            if parent in sys.modules and parent not in hidden.modules:
                vars(sys.modules[parent]).pop(child, None)
        self._shown = process
        shown = process.own(_Copies)
        self._classes.update(shown.classes)
        sys.modules.update(shown.modules)
        for name in shown.modules:
            if name.rpartition(".")[0] not in shown.modules:
                _name_in_parent(name)

    def _import(
        self,
        real: Callable[..., ModuleType],
        name: str,
        globals: Mapping[str, Any] | None = None,  # noqa: A002 - the names of `__import__`
        locals: object = None,  # noqa: A002
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> ModuleType:
        whole = importlib.util.resolve_name("." * level + name, (globals or {}).get("__package__"))
        self._load(whole)
        for item in fromlist or ():
            if self._is_own(f"{whole}.{item}") and not hasattr(importlib.import_module(whole), item):
                self._load(f"{whole}.{item}")
        return real(name, globals, locals, fromlist, level)

    def _import_module(self, real: Callable[..., ModuleType], name: str, package: str | None = None) -> ModuleType:
        self._load(importlib.util.resolve_name(name, package))
        return real(name, package)

    def _load(self, name: str) -> None:
        """Load the running process's copy of a module. If there is no such module, the real import reports that."""
        if not f"{name}.".startswith(self._prefixes):
            return
        parent = name.rpartition(".")[0]
        if parent and not hasattr(importlib.import_module(parent), "__path__"):
            return
        if name in sys.modules or not self._is_own(name):
            return
        with outside():
            spec = importlib.util.find_spec(name)
        if spec is None:
            return
        modules = current().process.own(_Copies).modules
        module = sys.modules[name] = modules[name] = importlib.util.module_from_spec(spec)
        assert spec.loader is not None
        try:
            spec.loader.exec_module(module)
        except BaseException:
            del modules[name]
            sys.modules.pop(name, None)
            raise
        _name_in_parent(name)


def _name_in_parent(name: str) -> None:
    parent, _, child = name.rpartition(".")
    if parent in sys.modules:
        setattr(sys.modules[parent], child, sys.modules[name])
