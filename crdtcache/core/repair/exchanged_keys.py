"""Keeps a repair from offering a key twice, by remembering the keys that either side has offered.

Decision: one dict for each group of the digest. Resizing or freeing a dict of a million keys would hold the node's lock
for about 100 ms.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from crdtcache.core.entry import Key
from crdtcache.core.table.merkle_digest import GROUP_BITS, Tree

_GROUP_SHIFT = 64 - GROUP_BITS


class ExchangedKeys:
    """The keys that the streams of one repair may omit."""

    def __init__(self, digest: Tree) -> None:
        self._digest = digest
        self._groups: defaultdict[int, dict[Key, None]] = defaultdict(dict)

    def add(self, keys: Sequence[Key]) -> None:
        """Note that the peer has our entries of `keys`, or is about to get them."""
        groups = self._groups
        for key, place in zip(keys, map(self._digest.keyhash64, keys), strict=True):
            groups[place >> _GROUP_SHIFT][key] = None

    def without(self, keys: list[Key]) -> list[Key]:
        """Those of `keys` that were not added."""
        groups, place_of = self._groups, self._digest.keyhash64
        return [key for key in keys if key not in groups.get(place_of(key) >> _GROUP_SHIFT, ())] if groups else keys

    def pass_group(self, keys: list[Key]) -> list[Key]:
        """As `without`, for keys of one group. It forgets them, because a stream passes each key once."""
        added = self._groups.get(self._digest.keyhash64(keys[0]) >> _GROUP_SHIFT) if keys else None
        if not added:
            return keys
        others = [key for key in keys if key not in added]
        for key in keys:
            added.pop(key, None)
        return others
