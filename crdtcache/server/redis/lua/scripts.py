"""The scripts that clients have sent, for EVALSHA."""

from __future__ import annotations

from typing import Final

from crdtcache.server.redis.lua.limits import CACHE_BYTES

__all__ = ["Scripts"]

_ENTRY_BYTES: Final = 200  # of a script in the cache, beside its text


class Scripts:
    """The texts of scripts by their SHA-1, as an LRU cache. Clients send a script again if they get NOSCRIPT."""

    def __init__(self) -> None:
        self._sources: dict[bytes, bytes] = {}
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._sources)

    def get(self, digest: bytes) -> bytes | None:
        """The text of a script, or None."""
        source = self._sources.pop(digest, None)
        if source is not None:
            self._sources[digest] = source
        return source

    def add(self, digest: bytes, source: bytes) -> None:
        """Keep a script that compiles."""
        if self.get(digest) is None:
            self._sources[digest] = source
            self._bytes += len(source) + _ENTRY_BYTES
        while self._bytes > CACHE_BYTES:
            self._bytes -= len(self._sources.pop(next(iter(self._sources)))) + _ENTRY_BYTES

    def clear(self) -> None:
        """Forget all scripts."""
        self._sources.clear()
        self._bytes = 0
