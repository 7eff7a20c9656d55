"""The form of one encoding, and the ways to reach a package or a class without importing it."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from crdtcache.errors import EncodeError

__all__ = ["Encoding", "class_named", "exactly", "is_mapped", "loaded", "name_of"]


class Encoding(NamedTuple):
    """`takes`: whether it is for a class. `write` returns something storable, from which `read` builds the object."""

    takes: Callable[[type], bool]
    write: Callable[[Any], object]
    read: Callable[[Any], object]


def loaded(name: str) -> Any:
    """The module `name`. Raises `EncodeError` if the program has not imported it."""
    module = sys.modules.get(name)
    if module is None:
        raise EncodeError(f"this process has not imported {name}")
    return module


def exactly(module: str, *names: str) -> Callable[[type], bool]:
    """A `takes` for these classes of `module`. A subclass would come back without its own methods."""
    return lambda kind: any(kind is getattr(sys.modules.get(module), name, None) for name in names)


def name_of(kind: type) -> str:
    """The name by which `class_named` finds `kind`: "shop.models:Order"."""
    return f"{kind.__module__}:{kind.__qualname__}"


def class_named(name: str) -> Any:
    """The class of this name if its module is imported, else None. No code runs for that."""
    module, _, path = name.partition(":")
    found: object = sys.modules.get(module)
    for part in path.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found if isinstance(found, type) else None


def is_mapped(kind: type) -> bool:
    """Whether SQLAlchemy maps `kind` to a table."""
    return vars(kind).get("_sa_class_manager") is not None
