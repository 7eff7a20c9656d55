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
        follower = self._by_bit[bit] = FollowerState(link, bit, beside, now_ns)
        return follower

    def remove(self, follower: FollowerState) -> None:
        """Stop tracking a follower that has gone."""
        self.drop(follower, list(follower.cached))
        del self._by_bit[follower.bit]

    def hold(self, follower: FollowerState, key: Key) -> None:
        """Send a follower the changes of `key` from now on."""
        if key not in follower.cached:
            follower.cached[key] = None
            self.by_key[key] = self.by_key.get(key, 0) | follower.bit

    def drop(self, follower: FollowerState, keys: Iterable[Key]) -> None:
        """Stop sending a follower the changes of `keys`."""
        for key in keys:
            if key in follower.cached:
                del follower.cached[key]
                follower.stale.pop(key, None)
                if others := self.by_key.pop(key) ^ follower.bit:
                    self.by_key[key] = others

    def changed(self, key: Key | None) -> None:
        """Mark `key` as stale for the followers that cache it. None: all keys were cleared."""
        if key is None or (key.__class__ is tuple and space_of(key) is not None):
            for follower in self._by_bit.values():
                if follower.cached:
                    follower.flushes[space_of(key) if key is not None else None] = None
                    self._make_due(follower)
            return
        if key.__class__ is tuple:
            key = named(key)
        bits = self.by_key.get(key, 0)
        # Sets compare hashes first, and `python -bb` refuses to compare text with bytes.
        if bits and self.writing is not None and {self.writing[1]} == {key}:
            bits &= ~self.writing[0].bit  # `Intake.write` checks whether the writer knows the result
        while bits:
            follower = self._by_bit[bits & -bits]
            follower.stale[key] = None
            self._make_due(follower)
            bits &= bits - 1
