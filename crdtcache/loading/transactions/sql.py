"""Tells from the text of a statement whether it may write or lock. If in doubt, it may write.

Decision: a `SELECT` is a read, whichever functions it calls. Queries such as `where tenant = current_tenant()` are
common, and a request that only reads never commits, so none of its results would be stored.
"""

import functools
import re
from typing import Final, NamedTuple

_FIRST_WORD: Final = re.compile(r"(?:[\s(]|--[^\n]*\n|/\*.*?\*/)*+(\w+)", re.DOTALL)
_READING: Final = frozenset({"SELECT", "SHOW", "SET", "BEGIN", "SAVEPOINT", "RELEASE", "ROLLBACK", "PRAGMA", "VALUES"})
_TEXT_OR_COMMENT: Final = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.DOTALL)
_WRITING: Final = re.compile(r"\b(?:INSERT|(?<!FOR )(?<!KEY )UPDATE|DELETE|MERGE|REPLACE\s+INTO)\b", re.IGNORECASE)
_NO_CODE: Final = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|--[^\n]*|/\*.*?\*/""", re.DOTALL)
_LOCKING: Final = re.compile(
    r"\bFOR\s+(?:NO\s+KEY\s+|KEY\s+)?(?:UPDATE|SHARE)\b|\bLOCK\s+IN\s+SHARE\b|(?:^|;)\s*LOCK\b|\b(?:UPD|X|HOLD)LOCK\b"
    r"|\b(?:GET_LOCK|PG_\w*ADVISORY_(?:XACT_)?LOCK\w*)\s*\(|\bSP_GETAPPLOCK\b",
    re.IGNORECASE,
)
_EXPORT: Final = re.compile(r"\bTO\s+STDOUT\b", re.IGNORECASE)
_CALL: Final = re.compile(r"""\w\(|["`\]]\s*\(""")


def first_word(statement: str) -> str:
    """The first keyword of `statement` in upper case, or ""."""
    first = _FIRST_WORD.match(statement)
    return first[1].upper() if first else ""


def may_write(script: str) -> bool:
    """Whether one of the statements of `script` may write, apart from the functions that it calls."""
    word = first_word(script)
    if word == "COPY" and _EXPORT.search(script):
        return _WRITING.search(script) is not None
    if word != "WITH" and not (word in _READING and ";" in script):
        return word not in _READING
    words = set(map(first_word, _TEXT_OR_COMMENT.sub(" ", script).split(";")))
    return _WRITING.search(script) is not None or not words <= {*_READING, "WITH", ""}


def calls_function(query: str) -> bool:
    """Whether `query` calls a function, as no query does that only reloads a row."""
    return _CALL.search(query) is not None


def _locks(script: str) -> bool:
    # The first test is far quicker, and a program that writes its values into the text repeats no statement.
    upper = script.upper()
    may_lock = "LOCK" in upper or "UPDATE" in upper or "SHARE" in upper
    return may_lock and _LOCKING.search(_NO_CODE.sub(" ", script)) is not None


class Traits(NamedTuple):
    """What a statement may do to its transaction."""

    first_word: str
    may_write: bool
    calls_function: bool
    locks: bool
    #: The savepoint that it makes, releases or rolls back to; else "".
    savepoint: str


@functools.lru_cache(maxsize=256)
def traits_of(script: str) -> Traits:
    """Those of `script`. A program repeats its statements, so they are remembered."""
    word = first_word(script)
    savepoint = script.rsplit(maxsplit=1)[-1] if word in ("SAVEPOINT", "RELEASE", "ROLLBACK") else ""
    return Traits(word, may_write(script), calls_function(script), _locks(script), savepoint)
