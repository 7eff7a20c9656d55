"""Finds the tables of a locking statement, and the columns by which it tells their rows apart.

It accepts only forms whose meaning is certain: a column that the result has as it is, and a comparison such as `id = 5`
that every row must pass. Of any other form it says nothing, so that each row may be locked.

Decision: it reads the tokens that the driver gets, and not SQLAlchemy's tree. A textual `UPDATE ... WHERE id = :id` has
neither a tree nor a result, and would then count as a lock of all rows.
"""

import itertools
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

_NAME: Final = r"""(?:\w+|"[^"]*"|`[^`]*`|\[\w+\]|\*)"""
_TOKEN: Final = re.compile(
    r"/\*(?!M?!).*?\*/|--\s[^\n]*|::\w+|;\s*$"  # comments, casts and the end are skipped
    rf"|('(?:[^'\\]|'')*'|%\(\w+\)s|%[s%]|[:$]\w+|{_NAME}(?:\.{_NAME})*|--|/\*|\S)",
    re.DOTALL,
)
_UNREADABLE: Final = frozenset({"'", "--", "/*", "#", ";", "$", "union", "intersect", "except"})
_CLAUSES: Final = frozenset(
    {"select", "from", "set", "where", "group", "having", "window", "order", "limit", "offset", "fetch"}
    | {"for", "lock", "into", "returning"}
)
_MODIFIERS: Final = frozenset({"as", "only", "lateral", "low_priority", "ignore"})
_AFTER_TABLE: Final = frozenset({"on", "using", "left", "right", "inner", "cross", "natural", "full", "use", "force"})
_ALTERNATIVES: Final = frozenset({"or", "xor", "|", "case"})
# With one of these words, a row of the result may stand for several rows of a table.
_MERGING: Final = frozenset(
    {"distinct", "distinctrow", "over", "count", "sum", "min", "max", "avg", "group_concat", "json_arrayagg"}
    | {"json_objectagg", "bit_and", "bit_or", "bit_xor", "std", "stddev", "stddev_pop", "stddev_samp"}
    | {"variance", "var_pop", "var_samp"}
)


class _Constant(NamedTuple):
    value: object


#: Words in lower case, signs and constants. What stands in parentheses is one token, a list.
type _Tokens = list[Any]


class _UnknownForm(Exception):
    """The statement has a form that this module does not know."""


class TableUse(NamedTuple):
    """One use of a table. `values` has, for some of its columns, all values that a locked row can have there."""

    table: str
    values: list[tuple[str, list[object]]]


class ResultRows(NamedTuple):
    """The rows of a statement, and the names of their columns from the cursor."""

    columns: list[str]
    rows: Sequence[Any]


class LockedTables:
    """What a statement says of its tables.

    `sources` is None if its form is unknown. Each of its `names` may then be a locked table.
    """

    def __init__(self, sql: str, parameters: Any, result: ResultRows | None) -> None:
        tokens = list(_tokens_of(sql, parameters))
        self.names = {_name_of(token)[-1] for token in tokens if isinstance(token, str)}
        self.sources: list[TableUse] | None = None
        if _UNREADABLE.isdisjoint(token for token in tokens if isinstance(token, str)):
            try:
                self.sources = _sources_of(_nested(iter(tokens)), result)
            except _UnknownForm, RecursionError:
                self.sources = None


def _tokens_of(sql: str, parameters: Any) -> Iterator[str | _Constant]:
    by_name = parameters
    if not isinstance(parameters, Mapping):
        by_name = {str(position): value for position, value in enumerate(parameters or (), 1)}
    positions = map(str, itertools.count(1))
    for token in filter(None, _TOKEN.findall(sql)):
        if token in ("?", "%s"):
            yield _Constant(by_name.get(next(positions)))
        elif token in (":", "$", "'"):
            yield token
        elif token.startswith(("%(", ":", "$")):
            yield _Constant(by_name.get(token[2:-2] if token[0] == "%" else token[1:]))
        elif token.startswith("'"):
            yield _Constant(token[1:-1])
        else:
            yield _Constant(int(token)) if token.isdecimal() and len(token) < 100 else token.lower()


def _nested(tokens: Iterator[Any]) -> _Tokens:
    group: _Tokens = []
    for each in tokens:
        if each == ")":
            break
        group.append(_nested(tokens) if each == "(" else each)
    return group


def _name_of(token: object) -> list[str]:
    """The parts of a name such as `shop`.orders.id, without quotes. The first is "" if it has only one."""
    return ["", *(part.strip('"`[]') for part in token.split("."))] if isinstance(token, str) else ["", ""]


def _is_among(token: object, words: Collection[str]) -> bool:
    return isinstance(token, str) and token in words


def _split(tokens: _Tokens, *separators: str) -> list[_Tokens]:
    return [list(part) for is_gap, part in itertools.groupby(tokens, separators.__contains__) if not is_gap]


def _is_statement(token: object) -> bool:
    return isinstance(token, list) and token[:1] in (["select"], ["with"], ["update"], ["delete"], ["insert"])


def _words_in(tokens: _Tokens, *, with_subqueries: bool) -> Iterator[str]:
    for token in tokens:
        if isinstance(token, str):
            yield token
        elif isinstance(token, list) and (with_subqueries or not _is_statement(token)):
            yield from _words_in(token, with_subqueries=with_subqueries)


def _clauses_of(tokens: _Tokens) -> dict[str, _Tokens]:
    """The tokens after each keyword, such as "where"."""
    if not _is_statement(tokens):
        raise _UnknownForm
    clauses: dict[str, _Tokens] = {}
    for position, token in enumerate(tokens):
        if not position or _is_among(token, _CLAUSES):
            is_late_from = _is_among(token, ("from",)) and "where" in clauses  # as in IS DISTINCT FROM
            if is_late_from or (token in clauses and token not in ("for", "lock")):
                raise _UnknownForm
            clause = clauses[token] = []
        else:
            clause.append(token)
    if tokens[0] != "update" and not ({"select", "from"} <= clauses.keys() and tokens[0] in ("select", "with")):
        raise _UnknownForm
    return clauses


def _sources_of(statement: _Tokens, result: ResultRows | None) -> list[TableUse]:
    clauses = _clauses_of(statement)
    tables = list(_tables_in([*clauses.get("update", []), ",", *clauses.get("from", [])]))
    columns = [*_compared(clauses.get("where", [])), *_returned(clauses, result, is_join=len(tables) > 1)]
    sources = []
    for table, alias in tables:
        if isinstance(table, list):
            sources += _sources_of(table, None)
        else:
            sources.append(TableUse(table, [(name[-1], values) for name, values in columns if name[-2] in ("", alias)]))
    for keyword, clause in clauses.items():
        for subquery in _subqueries_in(clause):
            is_locking = not {"for", "lock"}.isdisjoint(_words_in(subquery, with_subqueries=True))
            if (keyword == "with" or is_locking) and not any(subquery is table for table, _ in tables):
                sources += _sources_of(subquery, None)
    return sources


def _subqueries_in(tokens: _Tokens) -> Iterator[_Tokens]:
    for token in tokens:
        if isinstance(token, list):
            yield from [token] if _is_statement(token) else _subqueries_in(token)


def _tables_in(clause: _Tokens) -> Iterator[tuple[str | _Tokens, str]]:
    """Each table or subquery of a FROM, with the name that stands before its columns."""
    words = [token for token in clause if not _is_among(token, _MODIFIERS)]
    for table, *rest in _split(words, ",", "join", "straight_join"):
        if _is_statement(table):
            yield table, ""
        elif isinstance(table, list):
            yield from _tables_in(table)
        elif rest and not isinstance(rest[0], str):  # a function
            raise _UnknownForm
        else:
            alias = rest[0] if rest and rest[0] not in _AFTER_TABLE else table
            yield _name_of(table)[-1], _name_of(alias)[-1]


def _compared(condition: _Tokens) -> Iterator[tuple[list[str], list[object]]]:
    """The columns that must equal a constant, or one of several, in each row that passes `condition`."""
    if _is_statement(condition) or any(_is_among(token, _ALTERNATIVES) for token in condition):
        return
    for part in _split(condition, "and"):
        match part:
            case [list(inner)]:
                yield from _compared(inner)
            case [str(column), "=", _Constant(value)] | [_Constant(value), "=", str(column)]:
                yield _name_of(column), [value]
            case [str(column), "in", list(items)] if all(isinstance(each, _Constant) or each == "," for each in items):
                yield _name_of(column), [each.value for each in items if each != ","]


def _returned(
    clauses: dict[str, _Tokens], result: ResultRows | None, *, is_join: bool
) -> Iterator[tuple[list[str], list[object]]]:
    """The columns of tables that the result has for each locked row, with their values."""
    selected = clauses.get("select", [])
    is_merged = "group" in clauses or not _MERGING.isdisjoint(_words_in(selected, with_subqueries=False))
    if result is None or is_merged or "having" in clauses:
        return
    items = _split(selected, ",")
    stars = [item for item in items if _name_of(item[-1])[-1] == "*"]
    if len(stars) > 1:
        return
    names: list[list[str] | None] = []
    for item in items:
        name = _name_of(item[0])
        if item in stars:
            columns = result.columns[len(names) :][: len(result.columns) - len(items) + 1]
            is_ambiguous = is_join and not name[-2]
            names += [None if is_ambiguous else [name[-2], column.lower()] for column in columns]
        else:
            names.append(name if len(item) == 1 or (len(item) == 3 and item[1] == "as") else None)
    for position, column in enumerate(names if len(names) == len(result.columns) else []):
        if column is not None:
            yield column, [row[position] for row in result.rows if row[position] is not None]
