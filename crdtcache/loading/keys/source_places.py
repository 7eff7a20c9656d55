"""Says where a function is defined, in terms that are the same in every process."""

import hashlib
import linecache
import marshal
import sys
from pathlib import Path
from types import CodeType
from typing import Any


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
    """A digest of the file that defines `function`, and the place of its `code` in that file.

    The place is the first line, the span of the last instruction, and the names that it uses. The last two tell
    lambdas on one line apart.
    """
    linecache.checkcache(code.co_filename)
    text = "".join(linecache.getlines(code.co_filename, getattr(function, "__globals__", None)))  # or a notebook's cell
    # Without a text the code stands in. Version 0 of `marshal` gives the same bytes for it in every process.
    source = text.encode("utf-8", "replace") or marshal.dumps(code, 0)
    last = max((span for span in code.co_positions() if None not in span), default=None)
    return [hashlib.blake2b(source, digest_size=16).digest(), (code.co_firstlineno, last, code.co_names)]
