"""Encodings for the everyday results of other packages: rows, responses, arrays and frames. None needs `register`.

Each is stored like an object of a registered class, under a name that begins with "lib:". A process that lacks the
encoding, or has not imported the package, cannot read it, and its lookup is a miss.

Decision: no package is imported here. The encodings use the modules that the program has loaded (`sys.modules`), so a
peer cannot make a process import anything. Each module of this folder is loaded with the first object that needs it.
"""

from __future__ import annotations

import functools
import importlib
from collections.abc import Callable
from typing import Any, Final

from crdtcache.values.libraries.encoding import Encoding, is_mapped

__all__ = ["is_mapped", "reader_named", "writer_for"]

_PREFIX: Final = "lib:"
_MODULES: Final = {
    "ipaddress": "pydantic_fields",
    "numpy": "arrays",
    "pandas": "pandas_frames",
    "polars": "arrow_frames",
    "pyarrow": "arrow_frames",
    "pydantic": "pydantic_fields",
    "pydantic_core": "pydantic_fields",
    "sqlalchemy": "rows",
    "starlette": "responses",
}
"""Package -> the module of this folder that has its `ENCODINGS`. Their names begin with the package."""


def _encodings(package: str) -> dict[str, Encoding]:
    if package not in _MODULES:
        return {}
    found: dict[str, Encoding] = importlib.import_module(f"{__name__}.{_MODULES[package]}").ENCODINGS
    return found


def writer_for(kind: type) -> tuple[str, Callable[[Any], object]] | None:
    """The name under which objects of `kind` are stored, and the function that takes one apart; None for no such."""
    packages = ["sqlalchemy"] if is_mapped(kind) else [str(base.__module__).partition(".")[0] for base in kind.__mro__]
    for package in dict.fromkeys(packages):
        for name, encoding in _encodings(package).items():
            if name.startswith(f"{package}.") and encoding.takes(kind):
                return _PREFIX + name, encoding.write
    return None


@functools.lru_cache(maxsize=256)
def reader_named(name: str) -> Callable[[Any], object] | None:
    """The function that builds an object that was stored under `name`; None if there is no such encoding."""
    if not name.startswith(_PREFIX):
        return None
    name = name.removeprefix(_PREFIX)
    encoding = _encodings(name.partition(".")[0]).get(name)
    return encoding.read if encoding is not None else None
