"""The recently used entries of a follower, as lookups see them: only while its lease lasts (N6).

The lookup itself must check the clock. A process that was paused may serve a request before any other thread runs.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

from crdtcache.core.entry import Entry
from crdtcache.followers.protocol.follower import Follower

__all__ = ["Leased"]


class Leased(dict[Any, Entry]):
    """Stands in for the young group of `follower`.

    Once the lease is over, it calls `lapse`, which empties the group.
    """

    __slots__ = ("_follower", "_lapse", "_wall_ms", "_young")

    def __init__(self, follower: Follower, wall_ms: Callable[[], int], lapse: Callable[[], None]) -> None:
        super().__init__()
        self._follower = follower
        self._young = cast("dict[Any, Entry]", follower.table.young)
        self._wall_ms = wall_ms
        self._lapse = lapse

    def __getitem__(self, key: object) -> Entry:
        if self._wall_ms() >= self._follower.lease_ms:
            self._lapse()
        return self._young[key]

    def get(self, key: object, default: Any = None) -> Any:
        """The entry of `key`, or `default`. This does not count as a use of the key."""
        if self._wall_ms() >= self._follower.lease_ms:
            self._lapse()
        return self._young.get(key, default)
