"""The eviction policies, by the name that `policy=` takes. A new one is a subclass of `Lru`, and an item here."""

from __future__ import annotations

from typing import Final

from crdtcache.core.table.lru import Lru
from crdtcache.core.table.sieve import Sieve

__all__ = ["POLICIES"]

POLICIES: Final[dict[str, type[Lru]]] = {"lru": Lru, "sieve": Sieve}
