"""Tells which members a writer that is far ahead waits for: those that are still taking its writes.

The rule is "write window" (W13).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from crdtcache.core.clock import MS
from crdtcache.core.entry import Version
from crdtcache.core.link_state import Link
from crdtcache.core.replica_state import ReplicaState
from crdtcache.core.spread.acks import AckBook

_MOST_POSITIONS: Final = 4_096


class _LastAdvance(NamedTuple):
    """Up to which stamp a member had the writes of one origin, and when that was first seen."""

    stamp: int
    since_ns: int


class MemberProgress:
    """Remembers how far each member has come, so that one which stands still holds a writer up only once."""

    def __init__(self, state: ReplicaState, acks: AckBook) -> None:
        self._state = state
        self._acks = acks
        self._positions: dict[tuple[int, int], _LastAdvance] = {}  # by member and origin

    def is_approaching(self, member: int, versions: Iterable[Version], now_ns: int) -> bool:
        """Whether `member` lacks one of `versions`, is connected, and has come closer within `silent_ms`."""
        link = self._state.link_to(member)
        if link is None or link.hello.partial:
            return False
        lacked = [each for each in versions if not self._acks.has(member, each, visible=False, asked=True)]
        idle_ns = [self._idle_ns(link, version, now_ns) for version in lacked]
        return bool(idle_ns) and min(idle_ns) < self._state.tuning.silent_ms * MS

    def _idle_ns(self, link: Link, version: Version, now_ns: int) -> int:
        name = link.hello.origin, version.origin
        # Each request for acks moves a frontier a little beyond the last write, which is no progress.
        reached = min(version.stamp, link.frontiers.get(version.origin, 0))
        position = self._positions.get(name)
        if position is not None and reached <= position.stamp and not link.values.is_taking(version.origin, reached):
            return now_ns - position.since_ns
        self._positions[name] = _LastAdvance(reached, now_ns)
        if len(self._positions) > _MOST_POSITIONS:
            del self._positions[next(iter(self._positions))]
        return 0
