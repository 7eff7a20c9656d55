"""Header fields of a request, read by the rules of RFC 9110."""

from __future__ import annotations

import re
from typing import Final

from starlette.datastructures import Headers
from starlette.types import Scope

__all__ = ["fields_of", "has_tag"]

_TAG: Final = re.compile(r'(W/)?("[^"]*")')


def fields_of(scope: Scope) -> dict[str, str]:
    """The header fields by their lower-case names. Several lines of one field are one list (section 5.3)."""
    fields: dict[str, str] = {}
    for name, line in Headers(scope=scope).items():
        fields[name] = f"{fields[name]}, {line}" if name in fields else line
    return fields


def has_tag(field: str, tag: str, *, weak: bool) -> bool:
    """Whether `field`, a list of ETags or `*`, matches `tag`. `weak`: whether `W/"x"` matches `"x"` (section 8.8.3.2).

    The tag of a missing value is "", and nothing matches it.

    >>> has_tag('"a", W/"b"', '"b"', weak=True), has_tag('"a", W/"b"', '"b"', weak=False)
    (True, False)
    """
    listed = (found for is_weak, found in _TAG.findall(field) if weak or not is_weak)
    return bool(tag) and (field.strip() == "*" or tag in listed)
