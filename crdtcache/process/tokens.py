"""Shortens the parts of a key that look like a token, so that overviews, logs and spans show no secret.

>>> without_tokens(":1:django.contrib.sessions.cachek3j2h4k5j6h7q8w9e0r1t2y3u4i5o6p7")
':1:django.contrib.sessions.cachek3…'
>>> without_tokens("user:42:cart"), without_tokens(["reset", "550e8400-e29b-41d4-a716-446655440000", 7])
('user:42:cart', ['reset', '550e840…', 7])

Decision: words and short numbers stay, and all else is shortened. Refused: a list of names such as "session", or of
token formats. Either misses the secret that nobody has thought of, whereas a shortened hash costs the reader little.
"""

from __future__ import annotations

import re
from typing import Any, Final

CUT: Final = "…"
"""Stands where the rest of a token was."""

_SHORTEST: Final = 8  # a token has at least this many letters and digits that form no words or numbers
_LONG: Final = 12  # from this length on, a number is a token, and so are letters that nobody can pronounce
_MOST_KEPT: Final = 7  # a fifth of a token is kept, to tell keys apart, but no more characters than this

# A token may contain punctuation, as base64, a UUID and a JWT do, but none of these characters.
_PART: Final = re.compile(r"""[^\s:,'"()\[\]{}<>]+""")
# A code that is grouped for typing, such as "KQZT-WXPB-7RVD", is one piece.
_PIECE: Final = re.compile(r"[A-Z0-9]{4,6}(?:-[A-Z0-9]{4,6}){2,}(?![A-Za-z0-9])|[A-Za-z0-9]+")
_WORDS: Final = re.compile(r"(?:(?:[A-Z]{2,5}[a-z]{4}|[A-Z]?[a-z])[a-z]{,18}(?:[A-Z][a-z]{1,14}){,4}|[A-Z]{,19})\d{,6}")
_HEX: Final = re.compile(r"[0-9a-fA-F]{8,}")
_NO_VOWEL: Final = re.compile(r"[a-z][B-DF-HJ-NP-TV-XZ][^aeiouyA-Z]+(?:[A-Z]|$)")  # in a later word, as in "abcXkq"
# Five consonants in a row, or many rare letters.
_UNPRONOUNCEABLE: Final = re.compile(r"[b-df-hj-np-tv-xz]{5}|(?i:(?:[jqxz].*){2}|(?:[jkqvwxz].*){4})")
# The `repr` of bytes that are no text, perhaps inside JSON. Such a token may contain any punctuation.
_BINARY: Final = re.compile(r"""\bb(['"])(?=(?:(?!\1)[^\\]|\\.){0,64}?\\x)(?:(?!\1)[^\\]|\\.)*+\1?""")


def without_tokens(key: Any) -> Any:
    """A text, or a key as JSON types, with each token cut to its beginning. A number that is cut becomes text."""
    if isinstance(key, list | tuple):
        return [without_tokens(part) for part in key]
    if isinstance(key, str):
        return _PART.sub(_shortened, _BINARY.sub(f"b'{CUT}'", key))
    return without_tokens(str(key)) if isinstance(key, int) and len(str(abs(key))) >= _LONG else key


def _shortened(part: re.Match[str]) -> str:
    """Cut out all from the first odd piece to the last, because pieces in between may look like words by chance."""
    text = part[0]
    odd = [piece for piece in _PIECE.finditer(text) if not _is_plain(piece[0])]
    if sum(len(piece[0]) + 1 for piece in odd) <= _SHORTEST:
        return text
    start, end = odd[0].start(), odd[-1].end()
    return text[: start + min((end - start) // 5, _MOST_KEPT)] + CUT + text[end:]


def _is_plain(piece: str) -> bool:
    """Whether letters and digits are a short number, or words as in "cart", "userProfile" and "tenant42"."""
    if piece.isdecimal():
        return len(piece) < _LONG
    if not _WORDS.fullmatch(piece) or _HEX.fullmatch(piece) or _NO_VOWEL.search(piece):
        return False
    return len(piece) < _LONG or not _UNPRONOUNCEABLE.search(piece.lower() if piece.isupper() else piece)
