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
    """The follower at connection `link`. `bit` identifies it in the bit masks of `Holders`.

    `beside` means that it runs on the upstream's host. `versions` maps each origin to the last stamp that was written
    for this follower. `number` counts the reports sent, and `acknowledged` those that it has acknowledged. `news` is
    the number of the last report that changed its cache.
    """

    link: int
    bit: int
    beside: bool
    heard_ns: int
    identity: Identity | None = None
    home: str = ""  # the region whose regional values it may get; none if it runs an earlier release
    origin: int = 0  # the origin that it was lent
    upstream: int = 0  # the origin of the replica at that time
    held: dict[Key, None] = field(default_factory=dict)
    stale: dict[Key, None] = field(default_factory=dict)  # cached keys that have changed since they were last sent
    flushes: dict[str | None, None] = field(default_factory=dict)
    gets: list[tuple[int, Key]] = field(default_factory=list)
    notices: list[Sequence[Any]] = field(default_factory=list)
    calls: dict[int, Pending] = field(default_factory=dict)
    versions: dict[int, int] = field(default_factory=dict)
    unsafe: deque[Batch] = field(default_factory=deque)
    applied: int = 0
    safe: int = 0
    number: int = 0
    acknowledged: int = 0
    news: int = 0
    asked: int = 0  # the oldest report whose requested ack may be outstanding
    echo_ms: int = 0
    told: tuple[int, int, bool] = (0, 0, False)  # in the last report: the clock, `applied`, and whether it is ready
    syncs: bool = False  # the next report asks for an immediate ack
    listens: bool = False
    dismissed: bool = False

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
