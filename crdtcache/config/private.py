"""A private cache for a test run: one that stays inside its process, whatever cluster the configuration names.

Tests then cannot clear the cache of a development server. And their node follows a clock that they move, whereas a node
with peers ignores a jump of its clock.

Decision: only the nodes of `resolution` obey the variable, such as those of `connect()` and the adapters. `Node(...)`
is what its arguments say, so a test can still build a real cluster.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping
from functools import cache
from typing import Any, Final

from crdtcache.config.settings import ARGUMENTS, Settings
from crdtcache.errors import ConfigError

VARIABLE: Final = "CRDTCACHE_PRIVATE"

PRIVATE: Final[Mapping[str, Any]] = {
    **dict.fromkeys(("peers", "listen", "advertise", "path", "overflow", "resp", "http")),
    "durability": "fast",
    "one_copy_per_host": False,
    "follow": False,
}
"""The arguments that keep a cache inside its process."""


def wants_privacy() -> bool:
    """Whether the variable asks for private caches. Raises `ConfigError` for an unclear value."""
    text = os.environ.get(VARIABLE, "").strip()
    try:
        return bool(text and ARGUMENTS["follow"].from_text(text))  # it is read like any other switch
    except ValueError as error:
        raise ConfigError(f"{VARIABLE}={text!r}: {error}") from None


def is_private(settings: Settings) -> bool:
    """Whether the entries of a node with these settings stay inside its process."""
    return not any(getattr(settings, name) for name, value in PRIVATE.items() if not value)


def with_privacy(overrides: dict[str, Any]) -> dict[str, Any]:
    """`overrides`, and `PRIVATE` over them if the variable asks for that. Raises `ConfigError` for an unclear value."""
    if not wants_privacy():
        return overrides
    _say_once()
    return {**overrides, **PRIVATE}


@cache
def _say_once() -> None:
    """In production the variable would silently cut every process off, so it is a warning."""
    text = "%s is set, so this process has a cache of its own, without peers or files; that is meant for tests"
    logging.getLogger("crdtcache").warning(text, VARIABLE)
