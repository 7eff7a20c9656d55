"""The class behind the deprecated name `crdtcache.Unknown`."""

from __future__ import annotations

from dataclasses import dataclass, field

__all__ = ["Unknown"]


@dataclass(frozen=True, slots=True)
class Unknown:
    """Deprecated. No lookup returns it: a value that cannot be decoded is a miss, see `stats()["unreadable"]`."""

    tag: int | str
    payload: object = field(hash=False)
    whole: bool = False
