"""Tells from the text of a statement whether it may write. If in doubt, the answer is that it may."""

from __future__ import annotations

import functools
import re
from typing import Final, NamedTuple

_FIRST_WORD: Final = re.compile(r"(?:[\s(]|--[^\n]*\n|/\*.*?\*/)*+(\w+)", re.DOTALL)
_READING: Final = frozenset({"SELECT", "SHOW", "SET", "BEGIN", "SAVEPOINT", "RELEASE", "ROLLBACK", "PRAGMA", "VALUES"})
_TEXT_OR_COMMENT: Final = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.DOTALL)
_WRITING: Final = re.compile(r"\b(?:INSERT|(?<!FOR )(?<!KEY )UPDATE|DELETE|MERGE|REPLACE\s+INTO)\b", re.IGNORECASE)
_BEFORE_PARENTHESIS: Final = re.compile(r"""\b(\w+)["`\]]?\s*\(""")
_HARMLESS: Final = re.compile(
    r"SELECT|FROM|JOIN|ON|USING|WHERE|AND|OR|NOT|IN|AS|EXISTS|ANY|ALL|UNION|DISTINCT|BY|HAVING|OVER|FILTER|LATERAL"
    r"|I?LIKE|WHEN|THEN|ELSE|CAST|VARCHAR|NUMERIC|COALESCE|NULLIF|COUNT|MIN|MAX|SUM|AVG|ROUND|ABS|ROW_NUMBER|RANK"
    r"|LOWER|UPPER|LENGTH|CONCAT|NOW|DATE|DATE_TRUNC|EXTRACT|JSON_EXTRACT|JSON_QUOTE|SET_CONFIG|CURRENT_SETTING",
    re.IGNORECASE,
)
#: A query that has no table, or a function in its place. That is how a program calls a function for its effect.
_FROM: Final = re.compile(r"\bFROM\b(\s+[\w.\"`]+\s*\()?", re.IGNORECASE)
_OF_POSTGRES: Final = re.compile(r"\b(?:pg_\w+|version|unnest|generate_series)\s*\(", re.IGNORECASE)


def first_word(statement: str) -> str:
    """The first keyword of `statement` in upper case, or ""."""
    first = _FIRST_WORD.match(statement)
    return first[1].upper() if first else ""


def may_write(script: str) -> bool:
    """Whether one of the statements of `script` may write, apart from the functions that it calls."""
    word = first_word(script)
    if word != "WITH" and not (word in _READING and ";" in script):
        return word not in _READING
    words = set(map(first_word, _TEXT_OR_COMMENT.sub(" ", script).split(";")))
    return _WRITING.search(script) is not None or not words <= {*_READING, "WITH", ""}


def calls_function(query: str) -> bool:
    """Whether `query` may call a function that writes."""
    return not all(map(_HARMLESS.fullmatch, _BEFORE_PARENTHESIS.findall(query)))


def _only_calls(query: str) -> bool:
    """Whether `query` calls an unknown function, and reads no table, as `SELECT transfer(1, 2)` does."""
    code = _TEXT_OR_COMMENT.sub(" ", query)
    return first_word(code) == "SELECT" and all(_FROM.findall(code)) and calls_function(_OF_POSTGRES.sub("(", code))


class Traits(NamedTuple):
    """What a statement may do to its transaction."""

    rolls_back: bool
    may_write: bool
    calls_function: bool


@functools.lru_cache(maxsize=256)
def traits_of(script: str) -> Traits:
    """Those of `script`. A program repeats its statements, so they are remembered."""
    writes = may_write(script) or _only_calls(script)
    return Traits(first_word(script) == "ROLLBACK", writes, writes or calls_function(script))
