r"""The keys and values of a node as Redis clients see them: both are bytes.

    Python                          Redis
    "user:42", a key or a value     its UTF-8
    b"\xff\x00"                     the same bytes
    42                              42
    {"name": "Ada"}, [1, 2]         {"name":"Ada"}, [1,2], as JSON
    anything else                   WRONGTYPE, until it is overwritten

In the other direction, bytes that are valid UTF-8 become a `str`. All other bytes stay `bytes`.
"""

from __future__ import annotations

import json
from typing import Any, Final

from crdtcache.core.entry import Key
from crdtcache.server.redis.replies import CommandError

__all__ = ["name_of", "text_of", "text_or_bytes"]

_WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"


def text_or_bytes(given: bytes) -> str | bytes:
    """The Python key or value for the bytes of a client."""
    try:
        return given.decode()
    except UnicodeDecodeError:
        return given


def name_of(key: Key | None) -> bytes | None:
    """The name of `key` for Redis clients; None if they cannot name it."""
    if key.__class__ is str:
        return key.encode()
    if key.__class__ is bytes:
        try:
            key.decode()
        except UnicodeDecodeError:
            return key
    return None


def text_of(value: Any) -> bytes:
    """The bytes that stand for a Python value. Raises `CommandError` if there are none."""
    kind = value.__class__
    found: bytes | None = value if kind is bytes else None
    try:
        if kind is int:
            found = b"%d" % value
        elif kind is str:
            found = value.encode()
        elif kind is dict or kind is list:
            found = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()
    except (TypeError, ValueError, RecursionError):
        found = None
    if found is None:
        raise CommandError(_WRONG_TYPE)
    return found
