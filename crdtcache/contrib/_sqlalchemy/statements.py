"""Tells whether a statement asks for a lock."""

import functools
import re
import weakref
from typing import Any, Final

from sqlalchemy.sql import visitors

_NO_CODE: Final = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|--[^\n]*|/\*.*?\*/""", re.DOTALL)
_LOCKING: Final = re.compile(
    r"\bFOR\s+(?:NO\s+KEY\s+|KEY\s+)?(?:UPDATE|SHARE)\b|\bLOCK\s+IN\s+SHARE\b|(?:^|;)\s*LOCK\b|\b(?:UPD|X|HOLD)LOCK\b"
    r"|\b(?:GET_LOCK|PG_\w*ADVISORY_(?:XACT_)?LOCK\w*)\s*\(|\bSP_GETAPPLOCK\b|\bBEGIN\s+(?:IMMEDIATE|EXCLUSIVE)\b",
    re.IGNORECASE,
)
_asks_for_lock: Final[weakref.WeakKeyDictionary[object, bool]] = weakref.WeakKeyDictionary()


def is_lock(sql: str, context: Any) -> bool:
    """Whether the statement locks that SQLAlchemy runs in the execution `context`."""
    # These dialects leave `with_for_update` out of the SQL.
    omits_lock = context.dialect.name in ("sqlite", "mssql")
    return _names_lock(sql) or (omits_lock and context.compiled is not None and _has_lock(context.compiled))


@functools.lru_cache(maxsize=256)
def _names_lock(sql: str) -> bool:
    return _LOCKING.search(_NO_CODE.sub(" ", sql)) is not None


def _has_lock(compiled: Any) -> bool:
    if compiled not in _asks_for_lock:
        parts = visitors.iterate(compiled.statement)
        _asks_for_lock[compiled] = any(getattr(part, "_for_update_arg", None) is not None for part in parts)
    return _asks_for_lock[compiled]
