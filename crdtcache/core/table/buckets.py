"""Sets of keys by number, for the expiry wheel and the prefix index. They shrink when keys are removed."""

from __future__ import annotations

from typing import Final

from crdtcache.core.entry import Key

# A bucket that takes more bytes per key than this is copied. A dict that has just grown takes a quarter of it.
_SPARSE_BYTES: Final = 512


class Buckets(dict[int, dict[Key, None]]):
    """Number -> its keys, in the order in which they came. No bucket is empty.

    A dict keeps its table when keys leave. One key that stays would hold the table of a million that have gone, so a
    sparse bucket is copied.
    """

    __slots__ = ()

    def add(self, number: int, key: Key) -> bool:
        """Put `key` into a bucket. Returns whether the bucket is new."""
        keys = self.get(number)
        if keys is None:
            self[number] = {key: None}
            return True
        keys[key] = None
        return False

    def discard(self, number: int, key: Key) -> None:
        """Take `key` out of a bucket, if it is there."""
        keys = self.get(number)
        if keys is None:
            return
        keys.pop(key, None)
        count = len(keys)
        if not count:
            del self[number]
        elif not count & (count - 1) and keys.__sizeof__() > _SPARSE_BYTES * count:  # checked only at powers of two
            self[number] = dict.fromkeys(iter(keys))
