"""Spans for OpenTelemetry: one for each run of a function, and one for each wait for a value from another node.

A hit has none, so it costs nothing. A span has the name of the function and no key, because keys may be secrets, such
as the token of a session.

Decision: nothing is imported. A program that collects spans has loaded OpenTelemetry itself.
"""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

__all__ = ["span"]

_NONE: Final = nullcontext()


def span(what: str, function: str = "") -> AbstractContextManager[object]:
    """The span around a `with` block, such as "crdtcache load shop.prices". An exception is recorded in it."""
    trace: Any = sys.modules.get("opentelemetry.trace")
    if trace is None or getattr(trace.__spec__, "_initializing", False):  # another thread is just importing it
        return _NONE
    found: AbstractContextManager[object] = trace.get_tracer("crdtcache").start_as_current_span(
        f"crdtcache {what} {function}".rstrip(), attributes={"crdtcache.function": function} if function else None
    )
    return found
