"""Replies in the bytes of Redis: RESP2, which every client reads, and RESP3, which `HELLO 3` asks for.

    OK                +OK            a number          :42
    text or bytes     $3 abc         nothing           $-1 (RESP2), _ (RESP3)
    an error          -ERR ...       a list            *2 ...

Decision: a command returns finished bytes. A tree of objects that is encoded later takes longer than most commands.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeAlias

__all__ = [
    "DISABLED",
    "EMPTY",
    "LARGEST",
    "LOADING",
    "NOTHING",
    "OK",
    "ONE",
    "ZERO",
    "CommandError",
    "Items",
    "array",
    "bulk",
    "bulks",
    "error",
    "number",
    "push",
    "simple",
    "table",
]

OK: Final = b"+OK\r\n"
EMPTY: Final = b"*0\r\n"
ZERO: Final = b":0\r\n"
ONE: Final = b":1\r\n"
DISABLED: Final = b"-ERR this process has disabled its cache for now\r\n"
LOADING: Final = "LOADING this node is being filled by its peers; try again"
NOTHING: Final = {2: b"$-1\r\n", 3: b"_\r\n"}
"""The reply for a missing value, by version of the protocol."""

Items: TypeAlias = Iterable[tuple[str, bytes]]


LARGEST: Final = 1 << 27
"""The most bytes of the values in one reply. They are copied while the lock of the node is held."""


class CommandError(Exception):
    """Fault: the client's, or a limit of this cache: the command cannot be carried out. State: nothing has changed.

    Do: read the text, which begins with a code as in Redis: ERR, WRONGTYPE, NOAUTH.
    """


def bulk(value: bytes) -> bytes:
    r"""A text of any bytes.

    >>> bulk(b"abc")
    b'$3\r\nabc\r\n'
    """
    return b"$%d\r\n%b\r\n" % (len(value), value)


def number(value: int) -> bytes:
    """A whole number."""
    return b":%d\r\n" % value


def simple(text: str) -> bytes:
    """A short text without line ends, such as a type."""
    return b"+%b\r\n" % text.encode()


def error(text: str) -> bytes:
    """An error. Line ends would end it too early, so they become spaces."""
    return b"-%b\r\n" % text.replace("\r", " ").replace("\n", " ").encode("utf-8", "surrogateescape")


def array(parts: list[bytes]) -> bytes:
    """A list of replies."""
    return b"*%d\r\n%b" % (len(parts), b"".join(parts))


def bulks(values: Iterable[bytes]) -> bytes:
    """A list of texts."""
    return array([bulk(value) for value in values])


def table(version: int, items: Items) -> bytes:
    """Names with replies: a map in RESP3, a flat list in RESP2."""
    parts = [bulk(name.encode()) + reply for name, reply in items]
    return b"%b%d\r\n%b" % (b"*" if version == 2 else b"%", len(parts) * (2 if version == 2 else 1), b"".join(parts))


def push(version: int, parts: list[bytes]) -> bytes:
    """A message that no command asked for. RESP2 has only lists for it."""
    return b"%b%d\r\n%b" % (b"*" if version == 2 else b">", len(parts), b"".join(parts))
