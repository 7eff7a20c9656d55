"""Finds the rows that a batch has returned under other spellings of its ids.

A database finds a row by a UUID in capitals, or by a name in another case, and the function returns the row under the
id in its column. Only the database knows which spellings are equal. So an id that may have been found is in doubt: it
is not stored as missing. Its row is not stored either, because an invalidation of the row's own id would not reach it.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Collection, Hashable, Mapping
from typing import Any, NamedTuple
from uuid import UUID


class Spellings(NamedTuple):
    """The outcome for the ids that the result of a batch does not name."""

    #: The ids in doubt. Each has its row if that is certain, and else None.
    doubted: dict[Hashable, Any]
    #: The rows that may belong to the other ids in doubt. The caller gets them as the function has returned them.
    strays: dict[Hashable, Any]


def match(missing: Collection[Hashable], unasked: Collection[Hashable], result: Mapping[Any, Any]) -> Spellings:
    """Match the `missing` ids with those of `result`, of which some are `unasked`.

    >>> match(["Tea", "rum"], ["tea"], {"tea": 3})
    Spellings(doubted={'Tea': None}, strays={'tea': 3})
    """
    if not missing or all(type(each) is int for each in (*missing, *result)):
        return Spellings({}, {})
    returned, wanted = {_folded(each): each for each in result}, {each: _folded(each) for each in missing}
    doubted = {
        each: result[returned[form]] if isinstance(form, UUID) else None
        for each, form in wanted.items()
        if form in returned
    }
    forms = set(wanted.values())
    strays = [each for each in unasked if (form := _folded(each)) in forms and not isinstance(form, UUID)]
    unexplained = [each for each in unasked if _folded(each) not in forms]
    # Rows that match no spelling may be aliases of the missing ids, which are then all in doubt. If there are more such
    # rows than missing ids, the function just returns extra rows.
    if 0 < len(unexplained) <= len(missing) - len(doubted):
        doubted, strays = dict.fromkeys(missing) | doubted, strays + unexplained
    return Spellings(doubted, {each: result[each] for each in strays if result[each] is not None})


def _folded(spelling: Hashable) -> UUID | str:
    """The UUID that is meant, or else the text without case, accents, punctuation and leading zeros."""
    text = spelling.decode("latin-1") if isinstance(spelling, bytes) else str(spelling)
    try:
        return UUID(text)
    except ValueError:
        return "".join(filter(str.isalnum, unicodedata.normalize("NFKD", text.casefold()))).lstrip("0")
