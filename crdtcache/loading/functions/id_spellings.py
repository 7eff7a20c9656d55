"""Keeps a batch function from caching "not found" for an id whose row came back under another spelling.

A database finds a row by a UUID in capitals, or by a name in another case, and the function returns the row under the
id in its column. Only the database knows which spellings are equal. So an id that may have been found is ambiguous: it
is not stored as missing. Its row is not stored either, because an invalidation of the row's own id would not reach it.
"""

import unicodedata
from collections.abc import Collection, Hashable, Mapping
from typing import Any, NamedTuple
from uuid import UUID


class Spellings(NamedTuple):
    """The requested ids that a batch may have returned under another spelling, such as "tea" for "Tea"."""

    #: The requested ids that may have been found under another spelling, and so must not be cached as missing. Each
    #: maps to its row if the match is certain, as for a UUID, and else to None.
    ambiguous: dict[Hashable, Any]
    #: The returned rows that probably, but not certainly, belong to a requested id. The caller gets them under the ids
    #: that the function gave them.
    strays: dict[Hashable, Any]


def match(missing: Collection[Hashable], unasked: Collection[Hashable], result: Mapping[Any, Any]) -> Spellings:
    """Find the ids that seem `missing` from a batch's `result`, but may be in it under another spelling.

    `unasked` are the ids in `result` that the caller did not request.

    >>> match(["Tea", "rum"], ["tea"], {"tea": 3})
    Spellings(ambiguous={'Tea': None}, strays={'tea': 3})
    """
    if not missing or all(type(each) is int for each in (*missing, *result)):
        return Spellings({}, {})
    returned, wanted = {_folded(each): each for each in result}, {each: _folded(each) for each in missing}
    ambiguous = {
        each: result[returned[form]] if isinstance(form, UUID) else None
        for each, form in wanted.items()
        if form in returned
    }
    forms = set(wanted.values())
    strays = [each for each in unasked if (form := _folded(each)) in forms and not isinstance(form, UUID)]
    unexplained = [each for each in unasked if _folded(each) not in forms]
    # A returned id that resembles no requested one may be an alias of any missing id, so none of those is cached as
    # missing. But if such rows outnumber the missing ids, assume that the function simply returns extra rows.
    if 0 < len(unexplained) <= len(missing) - len(ambiguous):
        ambiguous, strays = dict.fromkeys(missing) | ambiguous, strays + unexplained
    return Spellings(ambiguous, {each: result[each] for each in strays if result[each] is not None})


def _folded(spelling: Hashable) -> UUID | str:
    """Normalize an id for comparison: to a UUID, or to text without case, accents, punctuation and leading zeros."""
    text = spelling.decode("latin-1") if isinstance(spelling, bytes) else str(spelling)
    try:
        return UUID(text)
    except ValueError:
        return "".join(filter(str.isalnum, unicodedata.normalize("NFKD", text.casefold()))).lstrip("0")
