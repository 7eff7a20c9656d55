"""Tracks which followers cache which keys. A change to a key that none caches costs one dict lookup."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from crdtcache.core.entry import Key
from crdtcache.core.map.keys import named, space_of
from crdtcache.followers.protocol.follower_state import FollowerState

__all__ = ["Holders"]


class Holders:
    """Marks the keys of followers as stale. `make_due` schedules a report for a follower.

    `writing`: the follower and the key of the write that is being applied.
    """

    def __init__(self, make_due: Callable[[FollowerState], None]) -> None:
        self.writing: tuple[FollowerState, Key | None] | None = None
        self._make_due = make_due
        self.by_key: dict[Key, int] = {}  # key -> the bits of the followers that cache it
        self._by_bit: dict[int, FollowerState] = {}

    def add(self, link: int, now_ns: int, *, beside: bool) -> FollowerState:
        """A new follower, with the lowest bit that is free."""
        bit = next(1 << index for index in range(len(self._by_bit) + 1) if 1 << index not in self._by_bit)
        served = self._by_bit[bit] = FollowerState(link, bit, beside, now_ns)
        return served

    def remove(self, served: FollowerState) -> None:
        """Stop tracking a follower that has gone."""
        self.drop(served, list(served.cached))
        del self._by_bit[served.bit]

    def hold(self, served: FollowerState, key: Key) -> None:
        """Send a follower the changes of `key` from now on."""
        if key not in served.cached:
            served.cached[key] = None
            self.by_key[key] = self.by_key.get(key, 0) | served.bit

    def drop(self, served: FollowerState, keys: Iterable[Key]) -> None:
        """Stop sending a follower the changes of `keys`."""
        for key in keys:
            if key in served.cached:
                del served.cached[key]
                served.stale.pop(key, None)
                if others := self.by_key.pop(key) ^ served.bit:
                    self.by_key[key] = others

    def changed(self, key: Key | None) -> None:
        """Mark `key` as stale for the followers that cache it. None: all keys were cleared."""
        if key is None or (key.__class__ is tuple and space_of(key) is not None):
            for served in self._by_bit.values():
                if served.cached:
                    served.flushes[space_of(key) if key is not None else None] = None
                    self._make_due(served)
            return
        if key.__class__ is tuple:
            key = named(key)
        bits = self.by_key.get(key, 0)
        # Sets compare hashes first, and `python -bb` refuses to compare text with bytes.
        if bits and self.writing is not None and {self.writing[1]} == {key}:
            bits &= ~self.writing[0].bit  # `Intake.write` checks whether the writer knows the result
        while bits:
            served = self._by_bit[bits & -bits]
            served.stale[key] = None
            self._make_due(served)
            bits &= bits - 1
