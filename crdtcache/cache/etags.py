"""Compares an ETag with the header `If-Match` or `If-None-Match` (RFC 9110)."""

import re

_TAG = re.compile(r'(W/)?("[^"]*")')


def has_tag(field: str, tag: str, *, weak: bool) -> bool:
    """Whether `field`, a list of ETags or `*`, matches `tag`. `weak`: whether `W/"x"` matches `"x"` (section 8.8.3.2).

    The tag of a missing value is "", and nothing matches it.

    >>> has_tag('"a", W/"b"', '"b"', weak=True), has_tag('"a", W/"b"', '"b"', weak=False)
    (True, False)
    """
    listed = (found for is_weak, found in _TAG.findall(field) if weak or not is_weak)
    return bool(tag) and (field.strip() == "*" or tag in listed)
