"""The optional extension in C, and the one place that decides whether this process uses it.

The extension only saves time and memory. All that it does exists in Python too, and that code is the reference.
`extension` is the compiled module or None. In the second case `why_not` gives the reason.
"""

from __future__ import annotations

import logging
import os
import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

from crdtcache.native.sources import fingerprint

if TYPE_CHECKING:
    from crdtcache.native import _compiled as compiled

__all__ = ["NOT_BUILT", "SWITCH", "TABLE", "compiled", "describe", "extension", "why_not"]

SWITCH = "CRDTCACHE_PURE_PYTHON"
NOT_BUILT = "the extension was not built for this Python"

_NAME = "crdtcache.native._compiled"


def _load() -> tuple[Any, str]:
    if os.environ.get(SWITCH, "").strip().lower() not in ("", "0", "false", "no", "off"):
        return None, f"{SWITCH} is set"
    if "t" in getattr(sys, "abiflags", ""):
        return None, "the extension needs the GIL"
    try:
        module = import_module(_NAME)
    except ImportError as error:
        if isinstance(error, ModuleNotFoundError) and error.name == _NAME:
            return None, NOT_BUILT
        fault = f"the extension cannot be loaded: {error}"
    else:
        if fingerprint(__path__[0]) in (None, module.FINGERPRINT):
            return module, ""
        fault = "the extension was built from other sources: run `python hatch_build.py` in the checkout"
    logging.getLogger("crdtcache").warning("using the slower Python table, because %s", fault)
    return None, fault


extension, why_not = _load()

if not TYPE_CHECKING:
    #: `extension` with the types of its stub. Use it only if `extension` is not None.
    compiled = extension

#: Which table this process runs: "native" or "python".
TABLE = "python" if extension is None else "native"


def describe() -> str:
    """For people: which table runs, and why."""
    return "native table" if TABLE == "native" else f"Python table: {why_not}"
