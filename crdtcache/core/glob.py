"""Patterns such as `user:*`, as Redis reads them, for keys and channels."""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

LONGEST: Final = 2_048  # the longest pattern in bytes; much longer ones take seconds to compile
_LITERAL_START: Final = re.compile(r"(?:[^*?[\\]|\\.)*", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)


def literal_start(pattern: str) -> str:
    r"""The text with which all matches of `pattern` begin.

    >>> literal_start("menu:*:de"), literal_start(r"what\?:[ab]")
    ('menu:', 'what?:')
    """
    found = _LITERAL_START.match(pattern)
    return _ESCAPED.sub(r"\1", found[0]) if found else ""


@lru_cache(4_096)
def needed_text(pattern: str) -> str:
    """A text that all matches of `pattern` contain. Searching for it is much cheaper than matching.

    >>> needed_text("*:basket:?"), needed_text("*:cart[s]")
    (':basket:', ':cart')
    """
    before_classes = re.split(r"[\\[]", pattern, maxsplit=1)[0]
    return str(max(re.split(r"[*?]", before_classes), key=len))


@lru_cache(256)
def matcher(pattern: bytes) -> Callable[[bytes], object]:
    r"""A function that tells whether a name matches. Raises ValueError for a pattern that is too long.

    `*` stands for any bytes, `?` for one, `[a-c]` for one of some, `[^a-c]` for one of all others, and `\*` for a star.

    >>> bool(matcher(b"user:*")(b"user:42")), bool(matcher(b"h[^e]llo")(b"hello"))
    (True, False)
    """
    if len(pattern) > LONGEST:
        raise ValueError(f"a pattern has at most {LONGEST} bytes")
    parts, at = [b""], 0  # the pieces of the pattern between its stars
    while at < len(pattern):
        char = pattern[at : at + 1]
        at += 1
        if char == b"*":
            parts.append(b"")
        elif char == b"?":
            parts[-1] += b"."
        elif char == b"[":
            found, at = _choice(pattern, at)
            parts[-1] += found
        else:
            if char == b"\\" and at < len(pattern):
                char = pattern[at : at + 1]
                at += 1
            parts[-1] += re.escape(char)
    first, *others = parts
    if not others:
        return re.compile(first, re.DOTALL).fullmatch
    # Each part is taken where it comes first (an atomic group). So many stars cannot take exponential time.
    *inner, last = others
    middle = b"".join(b"(?>.*?%b)" % part for part in inner if part)
    return re.compile(b"%b%b.*%b" % (first, middle, last), re.DOTALL).fullmatch


def _choice(pattern: bytes, at: int) -> tuple[bytes, int]:
    """Translate the glob class, such as `[a-c]`, at the index `at`. Returns its regex and the index after it."""
    negated = pattern[at : at + 1] == b"^"
    at += negated
    ranges = b""
    while at < len(pattern) and pattern[at : at + 1] != b"]":
        if pattern[at : at + 1] == b"\\" and at + 1 < len(pattern):
            at += 1
            low = high = pattern[at]
        elif pattern[at + 1 : at + 2] == b"-" and at + 2 < len(pattern):
            low, high = sorted((pattern[at], pattern[at + 2]))
            at += 2
        else:
            low = high = pattern[at]
        ranges += b"\\x%02x-\\x%02x" % (low, high)
        at += 1
    if not ranges:
        return b"." if negated else b"(?!)", at + 1
    return b"[%b%b]" % (b"^" if negated else b"", ranges), at + 1
