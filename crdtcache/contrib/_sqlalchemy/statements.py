"""Tells of the locks that `loading.transactions.sql` leaves out."""

import re
from typing import Any, Final

from sqlalchemy.sql import visitors
from sqlalchemy.sql.expression import GenerativeSelect

_LOCKS_DATABASE: Final = re.compile(r"\s*BEGIN\s+(?:IMMEDIATE|EXCLUSIVE)\b", re.IGNORECASE)
_ASKS_FOR_LOCK: Final = "_crdtcache_locks"  # an attribute of a compiled statement


def omits_lock(context: Any) -> bool:
    """Whether the statement of the execution `context` has `with_for_update`, which its dialect leaves out."""
    compiled = context.compiled
    if compiled is None or context.dialect.name not in ("sqlite", "mssql"):
        return False
    if (locks := getattr(compiled, _ASKS_FOR_LOCK, None)) is None:
        queries = [part for part in visitors.iterate(compiled.statement) if isinstance(part, GenerativeSelect)]
        locks = any(query._for_update_arg is not None for query in queries)  # noqa: SLF001
        setattr(compiled, _ASKS_FOR_LOCK, locks)
    return locks


def locks_database(sql: str) -> bool:
    """Whether `sql` takes the one write lock of SQLite."""
    return _LOCKS_DATABASE.match(sql) is not None
