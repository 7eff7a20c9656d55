"""Where each value is in the value log, in 32 bytes of memory. A dict would take five times as much.

The index is a hash table whose buckets are strings of bytes, which `rfind` searches. A change replaces a whole bucket.
So one thread at a time may change the index, while others read it without a lock.
"""

from __future__ import annotations

import struct
from collections.abc import Collection
from typing import Final, NamedTuple

_ITEM: Final = struct.Struct(">16sIIII")
_head: Final = struct.Struct(">I").unpack_from
_NAME: Final = struct.Struct(">16sII")  # the beginning of an item, which no other item has


class Position(NamedTuple):
    """A record in a segment. `used` is the number of the newest segment when its value last left the memory, or 0."""

    id: bytes
    segment: int
    offset: int
    size: int
    used: int


class ValueIndex:
    """The positions of records by their ids. All versions of a key share one of the `buckets`."""

    def __init__(self, buckets: int) -> None:
        self._buckets = [b""] * buckets
        self.count = 0

    def _bucket_of(self, record_id: bytes) -> int:
        head: int = _head(record_id)[0]
        return head % len(self._buckets)

    def __contains__(self, record_id: bytes) -> bool:
        return record_id in self._buckets[self._bucket_of(record_id)]

    def find(self, record_id: bytes) -> Position | None:
        """The position that was added last for this id."""
        bucket = self._buckets[self._bucket_of(record_id)]
        at = bucket.rfind(record_id)
        return None if at % _ITEM.size else Position(*_ITEM.unpack_from(bucket, at))

    def versions(self, key_id: bytes) -> list[Position]:
        """The positions of all records of one key."""
        bucket = self._buckets[self._bucket_of(key_id)]
        found = []
        at = -1
        while (at := bucket.find(key_id, at + 1)) >= 0:
            if not at % _ITEM.size:
                found.append(Position(*_ITEM.unpack_from(bucket, at)))
        return found

    def add(self, segment: int, slots: Collection[tuple[bytes, int, int]]) -> None:
        """Add records of `segment`, each given by its id, offset and size."""
        buckets = self._buckets
        count = len(buckets)
        pack = _ITEM.pack
        for record_id, offset, size in slots:  # with `_bucket_of` inlined, since a start adds all records
            buckets[_head(record_id)[0] % count] += pack(record_id, segment, offset, size, 0)
        self.count += len(slots)

    def remove(self, record_id: bytes, segment: int, offset: int) -> bool:
        """Remove a record, and return whether it was there."""
        found = self._replace(_NAME.pack(record_id, segment, offset), b"")
        self.count -= found
        return found

    def remove_segment(self, segment: int) -> None:
        """Remove all records of `segment`, by a search of the whole index."""
        for bucket in self._buckets:
            for record_id, number, offset, _, _ in _ITEM.iter_unpack(bucket):
                if number == segment:
                    self.remove(record_id, number, offset)

    def note_use(self, record_id: bytes, used: int) -> None:
        """Set `Position.used`."""
        position = self.find(record_id)
        if position is not None and position.used != used:
            self._replace(_NAME.pack(*position[:3]), _ITEM.pack(*position[:-1], used))

    def _replace(self, name: bytes, item: bytes) -> bool:
        number = self._bucket_of(name)
        bucket = self._buckets[number]
        at = bucket.find(name)
        if at >= 0:
            self._buckets[number] = bucket[:at] + item + bucket[at + _ITEM.size :]
        return at >= 0
