"""SIEVE: a policy of eviction that one scan over many keys cannot spoil.

The keys stand in the order in which they came. A hand goes over them from the oldest on. It spares each key that was
used since the hand last came by, and evicts the first other one. So a key that is used once goes soon.

Source: Zhang and others, "SIEVE is Simpler than LRU", NSDI 2024.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from crdtcache.core.entry import LIVE, STATE, Entry, Key
from crdtcache.core.map.store import Store

__all__ = ["Sieve"]

_MOST_SPARED: Final = 64  # in a row; the lock is held meanwhile, and all 100,000 keys may have been used


class Sieve(Store):
    """A `Store` with this policy. The young generation has the keys that were used since the hand last came by."""

    __slots__ = ("_ahead", "_passed")

    def __init__(self, maxsize: int | None, max_bytes: int | None) -> None:
        super().__init__(maxsize, max_bytes)
        self.young = {}  # never `InOrder`: the order of use does not count here
        self._ahead: OrderedDict[Key, None] = OrderedDict()  # from the hand on to the newest key
        self._passed: OrderedDict[Key, None] = OrderedDict()  # older keys, which the hand has spared

    def show(self, key: Key, entry: Entry) -> None:
        """Show an entry, and count this as a use."""
        super().show(key, entry)
        if key not in self._passed:
            self._ahead.setdefault(key)

    def hide(self, key: Key) -> bool:
        """As `Store.hide`."""
        self._ahead.pop(key, None)
        self._passed.pop(key, None)
        if not self._ahead:
            self._turn()
        return super().hide(key)

    def hide_all(self) -> None:
        """As `Store.hide_all`."""
        self._ahead.clear()
        self._passed.clear()
        super().hide_all()

    def replace(self, key: Key, entry: Entry | None, old: Entry | None) -> None:
        """As `Store.replace`. A key that was not shown before does not count as used."""
        super().replace(key, entry, old)
        if entry is not None and entry[STATE] == LIVE and key not in self._passed and key not in self._ahead:
            self._ahead[key] = None
            self.old[key] = entry
            del self.young[key]

    def add(self, entries: Sequence[tuple[Key, Entry]]) -> None:
        """As `Store.add`."""
        for key, entry in entries:
            self.replace(key, entry, None)

    def rest(self) -> None:
        """Count no key as used. The next lookup of each then shows that it is used."""
        self.old.update(self.young)
        self.young.clear()

    def rebuild(self, shows: Callable[[Key, Entry], bool]) -> None:
        """As `Store.rebuild`."""
        super().rebuild(shows)
        self._ahead.update(dict.fromkeys(self.young))

    def oldest(self) -> Key:
        """The key that is evicted next. Counters come last. There must be one."""
        spared = 0
        while self._ahead or self._passed:
            if len(self._ahead) < 2:  # the newest key has just come, and is not to go at once
                self._turn()
            key = next(iter(self._ahead))
            if key not in self.young or spared == _MOST_SPARED:
                if len(self._ahead) == 2:
                    self._turn()
                return key
            self.old[key] = self.young[key]
            del self.young[key]
            del self._ahead[key]
            self._passed[key] = None
            spared += 1
        return next(iter(self.counted))

    def _turn(self) -> None:
        """The hand has come to the newest key, and begins again at the oldest one."""
        self._passed.update(self._ahead)
        self._ahead, self._passed = self._passed, OrderedDict()

    def check(self) -> None:
        """As `Store.check`."""
        super().check()
        assert {*self.young, *self.old} == {*self._ahead, *self._passed}, "keys that the hand does not reach"
