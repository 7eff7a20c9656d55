"""Tells from the text of a statement whether it may write. If in doubt, the answer is that it may."""

import functools
import re
from typing import Final, NamedTuple

_FIRST_WORD: Final = re.compile(r"(?:[\s(]|--[^\n]*\n|/\*.*?\*/)*+(\w+)", re.DOTALL)
_READING: Final = frozenset({"SELECT", "SHOW", "SET", "BEGIN", "SAVEPOINT", "RELEASE", "ROLLBACK", "PRAGMA", "VALUES"})
_TEXT_OR_COMMENT: Final = re.compile(r"'[^']*'|--[^\n]*|/\*.*?\*/", re.DOTALL)
_WRITING: Final = re.compile(r"\b(?:INSERT|(?<!FOR )(?<!KEY )UPDATE|DELETE|MERGE|REPLACE\s+INTO)\b", re.IGNORECASE)
_BEFORE_PARENTHESIS: Final = re.compile(r"""\b(\w+)["`\]]?\s*\(""")
#: The keywords, types and built-in functions that may stand before a parenthesis. A name that it lacks costs misses.
_HARMLESS: Final = re.compile(
    r"SELECT|FROM|JOIN|ON|USING|WHERE|AND|OR|NOT|IN|AS|EXISTS|ANY|ALL|UNION|DISTINCT|BY|HAVING|OVER|FILTER|LATERAL"
    r"|I?LIKE|WHEN|THEN|ELSE|CASE|BETWEEN|VALUES|EXCEPT|INTERSECT|GROUP|LIMIT|OFFSET|ROW|TOP|INDEX|MATERIALIZED|ZONE"
    r"|CAST|CONVERT|N?(VAR)?CHAR|NUMERIC|DECIMAL|COALESCE|NULLIF|I?IF|I[FS]NULL|NVL|GREATEST|LEAST|ROLLUP|CUBE|UNNEST"
    r"|COUNT|MIN|MAX|SUM|AVG|STDDEV\w*|VARIANCE|VAR_(POP|SAMP)|BOOL_(AND|OR)|PERCENTILE_(CONT|DISC)|GROUP_CONCAT"
    r"|ROW_NUMBER|(DENSE_|PERCENT_)?RANK|NTILE|LAG|LEAD|(FIRST|LAST|NTH)_VALUE|GENERATE_SERIES|VERSION"
    r"|ROUND|ABS|FLOOR|CEIL(ING)?|MOD|POW(ER)?|SQRT|EXP|LN|LOG|SIGN|TRUNC|A?(SIN|COS|TAN)|RADIANS|RAND(OM)?"
    r"|LOWER|UPPER|(CHAR_)?LENGTH|CONCAT(_WS)?|SUBSTR(ING)?|[LRB]?TRIM|[LR]PAD|LEFT|RIGHT|REPLACE|POSITION|STRPOS|INSTR"
    r"|SPLIT_PART|MD5|MATCH|AGAINST|SIMILARITY|UNACCENT|\w+_TSQUERY|SETWEIGHT|CARDINALITY|SET_CONFIG|CURRENT_SETTING"
    r"|NOW|AGE|DATE(TIME|DIFF|_TRUNC|_PART|_FORMAT|_ADD|_SUB)?|TIME(STAMP|ZONE)?|EXTRACT|YEAR|MONTH|DAY|STRFTIME"
    r"|CONVERT_TZ|STATEMENT_TIMESTAMP|(ARRAY|STRING|JSONB?|REGEXP|TO|TS|ST|DJANGO)_\w+|ARRAY|ROW_TO_JSON"
    r"|SOME|GROUPING|SETS|INTERVAL|BINARY|REGEXP|VARYING|JSONB?|MODE|CUME_DIST|CORR|(COVAR|REGR)_\w+|BIT_(AND|X?OR)"
    r"|ASCII|CHR|REPEAT|REVERSE|INITCAP|TRANSLATE|FORMAT|HEX|(EN|DE)CODE|SHA\d+|\w+_SIMILARITY|LOCATE|FIELD|FIND_IN_SET"
    r"|ATAN2|COT|DEGREES|PI|JULIANDAY|UNIXEPOCH|UNIX_TIMESTAMP|FROM_UNIXTIME|TIMESTAMP(ADD|DIFF)|CURDATE|DATE_BIN|WEEK"
    r"|HOUR|MINUTE|SECOND|QUARTER|DAYOFWEEK|CURRENT_TIMESTAMP|MAKE_(DATE|INTERVAL)|(DATE|NUM|INT[48]|TS|TSTZ)RANGE",
    re.IGNORECASE,
)
#: An alias, a type or a common table, whose parenthesis calls nothing.
_NO_CALL: Final = re.compile(
    r"""(?:\bAS\s+|::)["`]?\w+["`]?\s*\(|(?:\bWITH|\bRECURSIVE|\),)\s*["`]?\w+["`]?\s*\([^()]*\)\s*AS\s*\(""",
    re.IGNORECASE,
)
_OF_POSTGRES: Final = re.compile(r"\bpg_\w+\s*\(", re.IGNORECASE)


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


def _calls_own_function(query: str) -> bool:
    """Whether `query` calls a function that the database does not bring along, as `SELECT transfer(1, 2)` does."""
    code = _NO_CALL.sub(",(", _OF_POSTGRES.sub(",(", _TEXT_OR_COMMENT.sub(" ", query)))
    return first_word(query) != "PRAGMA" and calls_function(code)


class Traits(NamedTuple):
    """What a statement may do to its transaction."""

    rolls_back: bool
    may_write: bool
    calls_function: bool


@functools.lru_cache(maxsize=256)
def traits_of(script: str) -> Traits:
    """Those of `script`. A program repeats its statements, so they are remembered."""
    writes = may_write(script) or _calls_own_function(script)
    return Traits(first_word(script) == "ROLLBACK", writes, writes or calls_function(script))
