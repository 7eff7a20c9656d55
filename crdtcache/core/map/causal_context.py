"""Records which writes a replica has seen, so that it can tell a new write from one that was deleted since.

This is the causal context of a CRDT. For each writer (origin), it has the timestamp up to which no write is missing
(the frontier), and single versions beyond that (dots). A write is "accounted for" if the replica has received it, or
whatever replaced it.

This one structure serves four purposes. It shows exactly whether two replicas are in sync. It repairs a gap in one
round trip. It knows without a tombstone that a version is gone (O3). It gives the watermark (G1), below which a
tombstone can go.

Decision: only an own write (C1), a delta (C2), a repair (C3) or a reported frontier (C4) moves a frontier, even if
single versions happen to fill a gap. Refused: a version vector that absorbs its dots. It loses writes: a frontier
without a complete log promises deltas that the replica cannot make.
"""

import struct
from collections.abc import Collection, Iterable, Mapping
from itertools import compress
from operator import ne
from types import MappingProxyType

from xxhash import xxh3_64_intdigest

from crdtcache.core.wire.messages import Frontier

MOST_SENT = 16_384
"""With this many origins known, only a write adds another one.

Otherwise a member could invent them until memory is full.
"""


class Context:
    """Knows which writes one replica has seen: a version vector, plus the single writes that arrived out of order."""

    __slots__ = ("_dots", "cap", "clear_version", "frontier", "last", "prune_point", "uncovered")

    def __init__(self, dots_per_origin: int) -> None:
        self.frontier: dict[int, int] = {}  # origin -> the stamp up to which it is accounted for
        self.last: dict[int, int] = {}  # origin -> the stamp of its last write within the frontier
        self.clear_version: tuple[int, int] = (0, 0)  # the version of the latest clear (D5)
        # An origin without a frontier counts as accounted for up to this stamp. Rule: "pruning" (C6).
        self.prune_point = 0
        self._dots: dict[int, dict[int, None]] = {}  # origin -> covered stamps beyond its frontier
        self.cap = dots_per_origin
        # Whether this replica has dropped entries that a context saved on disk may still cover. Such a context must
        # not be adopted, since a covered entry that is absent counts as gone (O3).
        self.uncovered = False

    def covers(self, stamp: int, origin: int) -> bool:
        """Whether the context accounts for the version, even if the map does not store it."""
        if stamp <= self.frontier.get(origin, self.prune_point) or (stamp, origin) <= self.clear_version:
            return True
        dots = self._dots.get(origin)
        return dots is not None and stamp in dots

    def dots_of(self, origin: int) -> Collection[int]:
        """The versions of `origin` that are covered beyond its frontier."""
        return self._dots.get(origin, ())

    def has_room(self, stamp: int, origin: int) -> bool:
        """Whether this version is covered already, or its origin is still below the limit on the number of dots."""
        return self.covers(stamp, origin) or len(self._dots.get(origin, ())) < self.cap

    def leave_dot(self, stamp: int, origin: int) -> None:
        """Record one version as accounted for. A dot is added unless the context covers the version already."""
        if not self.covers(stamp, origin):
            self._dots.setdefault(origin, {})[stamp] = None
            self.know(origin)

    def reach(self, origin: int) -> int:
        """The stamp up to which `origin` is accounted for: its frontier, or the prune point if it has none.

        The prune point keeps old writes of a pruned origin from being taken as new.
        """
        return self.frontier.get(origin, self.prune_point)

    def is_full(self, origin: int) -> bool:
        """Whether `origin` is unknown and the limit on the number of origins is reached.

        A peer's frontier for such an origin is ignored. Only an actual write of the origin adds it.
        """
        return len(self.frontier) >= MOST_SENT and origin not in self.frontier

    def know(self, origin: int) -> None:
        """Give `origin` a frontier if it has none.

        Both its frontier and its last write start at the prune point. The origin may have been pruned earlier, so
        this replica must assume that the origin wrote up to that stamp.
        """
        if origin not in self.frontier:
            self.frontier[origin] = self.prune_point
            if self.prune_point:
                self.last[origin] = self.prune_point

    def ends(self, origin: int) -> int:
        """The greatest stamp of `origin` that is accounted for, dots included."""
        return max(self.frontier[origin], *self._dots.get(origin, ()), 0)

    def prune(self, origins: Iterable[int], prune_point: int) -> None:
        """Drop the frontiers of these ended origins, and advance to `prune_point`, which covers their writes."""
        for origin in origins:
            del self.frontier[origin]
            self.last.pop(origin, None)
            self._dots.pop(origin, None)
        self.prune_point = max(self.prune_point, prune_point)

    def advance(self, origin: int, to: int, last: int = 0) -> None:
        """Raise the frontier of `origin`, and drop the dots that it passes. `last` is its latest write up to there."""
        if to <= self.frontier.get(origin, self.prune_point):
            return
        self.frontier[origin] = to
        if last > self.last.get(origin, 0):
            self.last[origin] = min(last, to)
        dots = self._dots.get(origin)
        if dots:
            beyond = {stamp: None for stamp in dots if stamp > to}
            if beyond:
                self._dots[origin] = beyond
            else:
                del self._dots[origin]

    def uncover(self, origin: int) -> None:
        """Remove all writes of `origin` from the context, so that they are accepted again when peers offer them.

        The prune point is reset too, because it would cover these writes again as soon as the origin's frontier is
        pruned. The replica adopts a peer's prune point after the next repair. Rule: "pruning" (C6).
        """
        self.frontier[origin] = self.prune_point = 0
        self.last.pop(origin, None)
        self._dots.pop(origin, None)
        self.uncovered = True

    def clear(self) -> None:
        """Empty the context. Each origin keeps a frontier at 0, so that the watermark still waits for it."""
        for origin in self.frontier:
            self.frontier[origin] = 0
        self.last.clear()
        self._dots.clear()
        self.prune_point = 0

    def note_last(self, origin: int, last: int) -> None:
        """Record `last` as the stamp of the latest write of `origin`, but never beyond its frontier."""
        last = min(last, self.frontier.get(origin, 0))
        if last > self.last.get(origin, 0):
            self.last[origin] = last

    def apply_frontier(self, reported: Frontier, limit: int) -> bool:
        """Advance a frontier to a peer's reported frontier (C4), unless writes are missing here.

        Returns False if some are.

        The peer reports that its origin wrote nothing between `last` and `now`. So a frontier that has reached `last`
        can move to `now`.

        No frontier is raised above `limit`, which is the local time plus the allowed clock drift.
        """
        origin, last, now = reported
        if origin not in self.frontier:
            if self.prune_point and now <= self.prune_point:
                return True  # this replica has pruned the origin's frontier, and must not create it again
            if self.is_full(origin):
                return True
            # From now on the watermark waits for this origin, even if no write of it has arrived yet.
            self.know(origin)
        frontier = self.frontier[origin]
        if frontier < last:
            return False
        now = min(now, limit)
        if now > frontier:
            self.advance(origin, now)
        return True

    def frontiers(self, sent: Mapping[int, int] = MappingProxyType({})) -> list[Frontier]:
        """The frontier of each known origin, omitting each that equals the one in `sent`, which the peer has."""
        frontier, lasts = self.frontier, self.last
        moved = compress(frontier.items(), map(ne, frontier.values(), map(sent.get, frontier), strict=False))
        return [(origin, lasts.get(origin, 0), now) for origin, now in moved]

    def lasts(self, after: int) -> int:
        """A hash over the last write of each origin, if it is above `after`.

        Two replicas have equal hashes if neither has missed a write that the other knows.
        """
        flat = [number for pair in sorted(self.last.items()) if pair[1] > after for number in pair]
        return xxh3_64_intdigest(struct.pack(f">{len(flat)}Q", *flat))

    def dots(self) -> list[tuple[int, int]]:
        """The versions beyond the frontiers."""
        return [(stamp, origin) for origin, stamps in self._dots.items() for stamp in stamps]

    def dot_count(self) -> int:
        """The number of all dots. It is at most the cap times the origins that have a gap."""
        return sum(map(len, self._dots.values()))
