"""Limits the connections that wait for their handshake, and chooses which one to close for the next.

A connection whose handshake has failed is closed first. Then follows the oldest connection of the address that has the
most. A silent connection counts as eight, because a member speaks as soon as it is connected. So 2,000 silent
connections a second do not keep out a member that needs 320 ms for each round trip, even from the same address.

Decision: no connection is refused before it has spoken, because a node may share its address with an attacker (NAT).
"""

from __future__ import annotations

from collections import Counter

import trio

from crdtcache.process.system import open_files

__all__ = ["Stranger", "Strangers"]

_MOST = 128
_SHARE = 8  # an address from which a member has come may have this many times as many connections
_SILENT = 8  # the weight of a connection that has sent nothing yet
_MOST_KNOWN = 1_024
_AT_ONCE = 20  # failed connections that are closed without delay, and so many more in each second
_HOLD_S = 1.0  # how long a further one is kept


class Stranger:
    """A connection that has not completed its handshake. Cancelling `scope` closes it."""

    __slots__ = ("failed", "scope", "source", "spoke")

    def __init__(self, source: str) -> None:
        self.source = source
        self.scope = trio.CancelScope()
        self.spoke = False  # its first bytes were those of a node of this cluster
        self.failed = False  # its handshake has failed, and `hold` keeps it waiting


class Strangers:
    """All accepted connections that have not completed their handshake."""

    def __init__(self) -> None:
        self._waiting: dict[Stranger, None] = {}  # the oldest first
        self._of: Counter[str] = Counter()
        self._known: dict[str, None] = {}  # addresses from which a member has come
        self._most = max(8, min(_MOST, open_files() // 8))
        self._failures = 0.0
        self._failed_s = 0.0

    def __len__(self) -> int:
        return len(self._waiting)

    def enter(self, source: str) -> Stranger:
        """Register a new connection from `source`. At the limit, close another one."""
        if len(self._waiting) >= self._most:
            first = max(self._waiting, key=self._weight)  # the first of equals: the oldest
            first.scope.cancel()
            self.leave(first)
        stranger = Stranger(source)
        self._waiting[stranger] = None
        self._of[source] += 1
        return stranger

    def _weight(self, stranger: Stranger) -> tuple[bool, float]:
        share = _SHARE if stranger.source in self._known else 1
        return stranger.failed, self._of[stranger.source] / share * (1 if stranger.spoke else _SILENT)

    def leave(self, stranger: Stranger) -> None:
        """Forget a connection that has completed its handshake or is closed. May be called twice."""
        if stranger in self._waiting:
            del self._waiting[stranger]
            self._of[stranger.source] -= 1
            if not self._of[stranger.source]:
                del self._of[stranger.source]

    def admitted(self, source: str) -> None:
        """A member has come from this address."""
        self._known.pop(source, None)
        self._known[source] = None
        if len(self._known) > _MOST_KNOWN:
            del self._known[next(iter(self._known))]

    async def hold(self) -> None:
        """After a failed handshake: wait if there were many, so that a caller that retries at once costs little."""
        now = trio.current_time()
        self._failures = max(0.0, self._failures - _AT_ONCE * (now - self._failed_s)) + 1
        self._failed_s = now
        if self._failures > _AT_ONCE:
            self._failures = _AT_ONCE
            await trio.sleep(_HOLD_S)
