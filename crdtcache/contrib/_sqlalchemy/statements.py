"""Tells plain reads from the statements that may lock or write. What is not recognized is no plain read."""

import enum
import functools
import re
import weakref
from typing import Any, Final

from sqlalchemy.sql import visitors

from crdtcache.loading.transactions.sql import calls_function, first_word, may_write

_LOCKING: Final = re.compile(
    r"\bFOR\s*(?:/\*|--)|\bFOR\s+(?:UPDATE|SHARE|NO|KEY)\b|\b(?:UPD|X|HOLD|TAB)?LOCKX?\b"
    r"|(?<![BC])LOCK\w*\s*\(|\bBEGIN\s+(?:IMMEDIATE|EXCLUSIVE)",
    re.IGNORECASE,
)
_UPDATING: Final = re.compile(r"\bUPDATE\b", re.IGNORECASE)
_FROM_TABLE: Final = re.compile(r"\bFROM\s++(?![^\s(]+\s*\()", re.IGNORECASE)
_asks_for_lock: Final[weakref.WeakKeyDictionary[object, bool]] = weakref.WeakKeyDictionary()


class SqlEffect(enum.Enum):
    """What a statement does to its transaction."""

    READ = enum.auto()
    LOCK = enum.auto()
    #: A write that is also used as a lock, and all that may contain one, such as an upsert.
    UPDATE = enum.auto()
    #: A stored procedure, which may lock and write any row.
    CALL = enum.auto()
    #: The rollback to a savepoint.
    UNDO = enum.auto()
    #: A plain INSERT or DELETE, or a query of tables that calls an unknown function.
    WRITE = enum.auto()


def effect_of(sql: str, context: Any) -> SqlEffect:
    """The effect of the statement that SQLAlchemy runs in the execution `context`."""
    # These dialects leave `with_for_update` out of the SQL.
    omits_lock = context is not None and context.dialect.name in ("sqlite", "mssql")
    if omits_lock and context.compiled is not None and _has_lock(context.compiled):
        return SqlEffect.LOCK
    return _effect_of_text(sql)


@functools.lru_cache(maxsize=256)
def _effect_of_text(sql: str) -> SqlEffect:
    word = first_word(sql)
    if word in ("CALL", "DO", "EXEC", "EXECUTE"):
        return SqlEffect.CALL
    if _LOCKING.search(sql):
        return SqlEffect.LOCK
    if word == "ROLLBACK":
        return SqlEffect.UNDO
    if not (may_write(sql) or calls_function(sql)):
        return SqlEffect.READ
    is_known = word in ("INSERT", "DELETE") or (word in ("SELECT", "WITH") and _FROM_TABLE.search(sql))
    return SqlEffect.WRITE if is_known and not _UPDATING.search(sql) else SqlEffect.UPDATE


def _has_lock(compiled: Any) -> bool:
    if compiled not in _asks_for_lock:
        parts = visitors.iterate(compiled.statement)
        _asks_for_lock[compiled] = any(getattr(part, "_for_update_arg", None) is not None for part in parts)
    return _asks_for_lock[compiled]
