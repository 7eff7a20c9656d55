"""The operations of a replica that concern pins (V4)."""

from __future__ import annotations

from collections.abc import Collection

from crdtcache.core.clock import Reading
from crdtcache.core.entry import VALUE, Key, Value, Version, is_pinned, live_entry
from crdtcache.core.exchange.state import recovering
from crdtcache.core.operations import Operations
from crdtcache.core.table.budget import weight

__all__ = ["PinningOperations"]


class PinningOperations(Operations):
    """`Operations`, with pins."""

    @recovering
    def put_pinned(self, key: Key, value: Value, expires_at: int, reading: Reading) -> Version:
        """As `put`, with a pin (V4). Ask `admits_pin` first."""
        held = self._held
        held.clock.issue(reading.wall_ms)
        stamp = held.clock.pin()
        held.write(key, live_entry(stamp, self.origin, expires_at, value), self.table.entries.get(key), reading)
        self._memory.keep(reading)
        return Version(stamp, self.origin)

    def admits_pin(self, key: Key, size: int, reading: Reading) -> bool:
        """Whether pins have room for a value of `key` that weighs `size`. A refusal becomes a condition."""
        budget, old = self.table.budget, self.table.shown(key)
        if old is not None and is_pinned(old) and size <= weight(old[VALUE]):
            return True
        size += budget.index_bytes + weight(key)
        while not budget.admits_pin(size) and self.expire_step(reading)[1]:
            continue  # expired pins count until they are swept
        if budget.admits_pin(size):
            return True
        self._held.journal.pressed["pins"] = reading.wall_ms
        return False

    @recovering
    def put_loaded(
        self,
        key: Key,
        value: Value,
        expires_at: int,
        as_of: int,
        reading: Reading,
        *,
        writes: bool = False,
        pin: bool = False,
    ) -> Version | None:
        """As `Operations.put_loaded`. `pin`: as in `put_pinned`."""
        if not pin:
            return super().put_loaded(key, value, expires_at, as_of, reading, writes=writes)
        stamp = self._held.loads.put(key, value, expires_at, as_of, reading, writes=writes, pin=True)
        self._memory.keep(reading)
        return Version(stamp, self.origin) if stamp else None

    def evict(self, key: Key, reading: Reading) -> bool:
        """As `Operations.evict`. False if it is pinned."""
        entry = self.table.entries.get(key)
        return entry is not None and not is_pinned(entry) and super().evict(key, reading)

    def evict_all(self, keys: Collection[Key], reading: Reading) -> None:
        """As `evict`, for each."""
        for key in keys:
            self.evict(key, reading)
