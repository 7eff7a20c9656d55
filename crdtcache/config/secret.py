"""Reads `secret=`: text, bytes, a file, or a list of them. No error message repeats a secret.

Whitespace, quotes and a comment around a secret are no part of it. Release 0.2.0 kept them, so its nodes know only the
text as it was typed. That spelling therefore follows the clean secrets in the result, as an old secret does during a
rotation.
"""

from __future__ import annotations

import codecs
import os
from pathlib import Path

from crdtcache.config.typed import bare
from crdtcache.errors import ConfigError

__all__ = ["read_file", "read_secrets"]

_MOST_BYTES = 65_536  # of a file; a path such as /dev/urandom has no end


def read_secrets(value: object, name: str) -> tuple[bytes, ...]:
    """The secrets that a node accepts, the preferred one first. Raises `ConfigError`, the caller's fault.

    Text has commas between them, also in Python: `secret=os.environ["CRDTCACHE_SECRET"]` means what `from_env` reads.

    >>> read_secrets("old,new", "secret"), read_secrets('"hush"', "secret")
    ((b'old', b'new'), (b'hush', b'"hush"'))
    """
    clean: list[bytes] = []
    typed: list[bytes] = []
    listed = isinstance(value, (list, tuple))
    for item in value if isinstance(value, (list, tuple)) else [value]:
        given = read_file(item, f"{name}=") if isinstance(item, os.PathLike) else item
        if isinstance(given, bytes):
            clean.append(given.removeprefix(codecs.BOM_UTF8).strip())
            typed.append(given)
        elif isinstance(given, str):
            text = bare(given.removeprefix("\ufeff"))
            several = "," in given and not listed
            clean += [_bytes(bare(part)) for part in text.split(",")] if several else [_bytes(text)]
            typed += [_bytes(part.strip()) for part in given.split(",")] if several else [_bytes(given)]
        else:
            clean.append(b"")
    if not clean or not all(clean):
        raise ConfigError(
            f"{name}= must be text, bytes or the Path of a file, and not empty, or a list of them; "
            "leave it out for none"
        )
    # The words after a comma in a comment are no secret.
    spellings = [each for each in typed if any(secret in each for secret in clean)]
    return tuple(dict.fromkeys(clean + spellings))


def read_file(path: str | os.PathLike[str], where: str) -> str | bytes:
    """The content of a file with a secret: text if it is text. Raises `ConfigError` that begins with `where`."""
    shown = f"{where}{os.fspath(path)!r}"
    try:
        with Path(os.path.expanduser(path)).open("rb") as file:  # noqa: PTH111 - `Path` raises for an unknown user
            content = file.read(_MOST_BYTES + 1)
    except (OSError, ValueError) as error:
        # Not the path: a secret that was put here by mistake must stay out of the log.
        named = shown if os.path.dirname(path) and Path(path).parent.is_dir() else where.rstrip("=")  # noqa: PTH120
        raise ConfigError(f"{named}: the file cannot be read: {getattr(error, 'strerror', error)}") from None
    if len(content) > _MOST_BYTES:
        raise ConfigError(f"{shown}: the file has more than {_MOST_BYTES} bytes, so it is no secret")
    try:
        wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))  # as `>` of PowerShell writes it
        text = content.decode("utf-16" if wide else "utf-8")
    except UnicodeDecodeError:
        return content
    if not text.removeprefix("\ufeff").strip():
        raise ConfigError(f"{shown}: the file is empty; `crdtcache secret` prints a secret")
    return text


def _bytes(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")
