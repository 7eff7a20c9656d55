"""An upstream's record of one follower, and the frames that it makes for it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from crdtcache.core.entry import VALUE, Entry, Key
from crdtcache.core.table.budget import weight
from crdtcache.followers.protocol import messages
from crdtcache.followers.protocol.messages import FRAME_BYTES, Identity, portable
from crdtcache.followers.protocol.waits import Wait

__all__ = ["Batch", "Pending", "FollowerState"]

_NOTICE_BYTES: Final = 100


class Pending(NamedTuple):
    """A call that is answered when its wait is done, or at `until_ns`."""

    wait: Wait[object]
    until_ns: int


class Batch(NamedTuple):
    """The first `applied` writes of a follower are safe when a peer has `versions`. They were applied at `at_ns`."""

    applied: int
    versions: tuple[tuple[int, int], ...]
    at_ns: int


@dataclass(slots=True, eq=False)
class FollowerState:
    """The follower at one connection."""

    link: int  # the number of the connection
    bit: int  # identifies it in the bit masks of `Holders`
    beside: bool  # whether it runs on the upstream's host
    heard_ns: int  # when its last frame arrived
    identity: Identity | None = None  # None until its ATTACH
    home: str = ""  # the region whose regional values it may get; none if it runs an earlier release
    origin: int = 0  # the origin that it was lent
    upstream: int = 0  # the origin of the replica at that time
    cached: dict[Key, None] = field(default_factory=dict)  # the keys in its cache
    stale: dict[Key, None] = field(default_factory=dict)  # cached keys that have changed since they were last sent
    flushes: dict[str | None, None] = field(default_factory=dict)  # the namespaces to clear; None for all keys
    gets: list[tuple[int, Key]] = field(default_factory=list)  # the lookups to answer, with their numbers
    notices: list[Sequence[Any]] = field(default_factory=list)  # to be sent with the next report
    calls: dict[int, Pending] = field(default_factory=dict)  # the calls without a reply, by their numbers
    versions: dict[int, int] = field(default_factory=dict)  # by origin, the last stamp that was written for it
    unsafe: deque[Batch] = field(default_factory=deque)  # applied writes that it must keep for another upstream
    backlog: int = 0  # the number of writes in its queue when it attached
    applied: int = 0  # the number of its writes that were applied
    safe: int = 0  # the number of those that it need not keep
    number: int = 0  # of the last report
    acknowledged: int = 0  # the last report that it has acknowledged
    news: int = 0  # the last report that changed its cache
    asked: int = 0  # the oldest report whose requested ack may be outstanding
    echo_ms: int = 0  # the time at which it sent its last frame, on its own clock
    # of the last report: the clock, `applied`, and whether the upstream was ready and authoritative
    reported: tuple[int, int, bool, bool] = (0, 0, False, False)
    syncs: bool = False  # the next report asks for an immediate ack
    listens: bool = False  # whether it wants all changes as events
    dismissed: bool = False  # whether it was asked to hang up

    def owes(self) -> int:
        """The report that it must acknowledge before it shows the replica as it is now; 0 if it does already."""
        if self.stale or self.flushes:
            return self.number + 1
        return self.news if self.news > self.acknowledged else 0

    def take(self, view: Callable[[Key], Entry]) -> list[list[Sequence[Any]]]:
        """The notices of the next report, as one list per frame. Changes of keys come before the replies to waits."""
        if self.stale or self.flushes:
            self.news = self.number + 1
        parts: list[list[Sequence[Any]]] = [[(messages.FLUSH, name) for name in self.flushes]]
        room = FRAME_BYTES
        asked = [(messages.FOUND, number, key) for number, key in self.gets]
        for code, subject, key in [*((messages.ENTRY, key, key) for key in self.stale), *asked]:
            if room < 0:
                parts.append([])
                room = FRAME_BYTES
            entry = view(key)
            parts[-1].append((code, subject, portable(entry, key, self.home)))
            room -= _NOTICE_BYTES + weight(entry[VALUE])
        parts[-1] += self.notices
        self.stale, self.flushes, self.gets, self.notices = {}, {}, [], []
        return parts
