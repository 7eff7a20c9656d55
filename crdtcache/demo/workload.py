"""The work that the demo caches: static analysis of the modules in the installed standard library.

Decision: real input that every Python installation has. A `sleep` in place of a slow function would prove nothing
about values, sizes and times. The modules have 2 to 40 kB. Larger ones would distort the latencies that the demo
measures, because the parser holds the GIL.
"""

import ast
import sysconfig
import time
from collections import Counter
from pathlib import Path
from typing import Any

from crdtcache.errors import ConfigError

SMALLEST, LARGEST = 2_000, 40_000  # the size range, in bytes of source, of the modules that are analysed
_SKIP = {"test", "tests", "idlelib", "lib2to3", "turtledemo", "pydoc_data", "ensurepip", "encodings"}


def standard_modules() -> dict[str, Path]:
    """Dotted name -> source file of the standard library's modules.

    Raises `ConfigError` if there are fewer than 20: then Python was installed without its sources.
    """
    root = Path(sysconfig.get_path("stdlib"))
    found = {}
    for path in sorted(root.rglob("*.py")):
        parts = path.relative_to(root).with_suffix("").parts
        if not all(part.isidentifier() for part in parts) or _SKIP.intersection(parts):
            continue  # skip tests, and folders that are no packages, such as site-packages
        if SMALLEST <= path.stat().st_size <= LARGEST:
            found[".".join(parts).removesuffix(".__init__")] = path
    if len(found) < 20:
        raise ConfigError(f"{len(found)} modules of the standard library have their source below {root}: at least 20")
    return found


def analyse(path: Path) -> dict[str, Any]:
    """Count the kinds of syntax in a module. `took_us` is the duration in microseconds: a hit saves that much."""
    began = time.perf_counter_ns()
    kinds = Counter(type(node).__name__ for node in ast.walk(ast.parse(path.read_bytes())))
    return {"syntax": dict(kinds), "took_us": (time.perf_counter_ns() - began) // 1000}
