"""Quotes and comments around a value in a file of variables.

A shell removes both. systemd removes only quotes, and `docker run --env-file` removes neither. So one file gives a
process different texts, depending on the program that starts it.
"""

from __future__ import annotations

import re

__all__ = ["QUOTES", "bare"]

QUOTES = "\"'\u201c\u201d\u201e\u2018\u2019"
"""Straight quotes, and the curly ones that a wiki or a word processor makes of them."""

_QUOTED = re.compile(
    r"""(?:"([^"]*)"|'([^']*)'|[\u201c\u201e]([^\u201c\u201d]*)[\u201c\u201d]|\u2018([^\u2019]*)\u2019)(?:\s*#.*)?"""
    r"""|"(\[.*\])"(?:\s*#.*)?""",  # a JSON list has quotes of its own
    re.DOTALL,
)
_COMMENT = re.compile(r"(?:^#\s|\s#(?!\d)).*")  # "web #2" is a name


def bare(text: str) -> str:
    """`text` without the whitespace and quotes around it, and without a comment after it.

    >>> bare('"shop" # production'), bare("shop # production"), bare("'a # b'"), bare("a#b")
    ('shop', 'shop', 'a # b', 'a#b')
    """
    quoted = _QUOTED.fullmatch(text.strip())
    if quoted is not None:
        return quoted[quoted.lastindex or 0].strip()
    return _COMMENT.sub("", text).strip()
