"""Lets nodes of release 0.2.0 that store only some keys ("partial members") work on during a rolling upgrade.

This file can be deleted when wire version 2 is no longer supported.

Such a member stores only some keys, and accounts for writes that it does not store. So the absence of an entry means
nothing there. It runs no repairs, forwards nothing, and no replica relies on it (`full_links`, `full_members`).

    it hears of every write    from one replica of its region                           `TopologyWithPartial`
    it asks for single keys    QUESTION -> ANSWER                                       `PartialMembers.asked`
    it must be notified        of removals and writes that are in no log: GONE, TOO_OLD `PartialMembers.notify_*`
    its own log may be short   then it offers its remaining keys, with TOO_OLD          `offered`

Decision: answers are made when the link can take them. A service may ask for a thousand keys at once. All their values
together would look like those of a peer that does not read, and it would lose its link.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from crdtcache.core.clock import Reading
from crdtcache.core.entry import STAMP, Key, order_of
from crdtcache.core.link_state import Link
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.core.members.member_list import Member, Members
from crdtcache.core.spread.topology import GROUPS, Delivery, ReceivedAs, Receiver, Topology, group_of, nearest
from crdtcache.core.wire.frames import encode
from crdtcache.core.wire.messages import Answer, Delta, Question, TooOld


def full_links(links: Iterable[Link]) -> list[Link]:
    """The links to members that know all keys."""
    return [link for link in links if not link.hello.partial]


def full_members(members: Iterable[Member]) -> list[Member]:
    """The members that know all keys."""
    return [member for member in members if not member.record.partial]


# ---- pulls from a partial member ------------------------------------------------------------------------------------


def closes_gaps(link: Link, origin: int) -> bool:
    """Whether the peer can supply writes of `origin` that its log has dropped.

    A full replica can, in a repair. A partial member can do so only for its own writes.
    """
    return not link.hello.partial or link.hello.origin == origin


def offered(link: Link, origin: int) -> int:
    """The stamp up to which a partial peer has sent the entries of `origin` that it still stores, or 0.

    These entries raise no frontier, because the peer may have dropped other writes between them. The next pull on this
    link starts at the returned stamp, so that they are not sent twice.
    """
    return link.too_old.get(origin, 0) if link.hello.partial else 0


def note_delta(link: Link, part: Delta, *, whole: bool) -> None:
    """Record how far a partial peer has sent its remaining entries, so that the next pull continues there.

    `whole` says that every item of the delta was accepted.
    """
    upto = offered(link, part.origin)
    if upto and part.lo <= upto < part.hi:
        if whole:
            link.too_old[part.origin] = part.hi
        else:
            # Some items were not accepted, so forget the progress. The next pull starts at our frontier, and the peer
            # sends all its entries of this origin again.
            del link.too_old[part.origin]


def inherit(link: Link, lwwmap: LWWMap, keys: Iterable[Key]) -> None:
    """Guess an order of use for the values from a partial peer, which sends none. Rule: "inherited order" (V3).

    `keys` are oldest first.

    A partial peer has a full memory, so an old value that it still stores is probably read often. This replica
    therefore evicts the most recently written of these values first.
    """
    if link.hello.partial:
        entries, born = lwwmap.table.entries, lwwmap.horizon.born
        lwwmap.table.inherit([key for key in keys if key in entries and entries[key][STAMP] < born], used=False)


def awaits_fill(link: Link, links: Iterable[Link], since_ns: int) -> bool:
    """Whether a joiner delays its pull from a partial peer, to bootstrap from a replica linked after `since_ns`.

    A full replica tells a joiner which values are used most, but only while the joiner is nearly empty. Pulling from
    the partial peer first would lose that eviction order.
    """
    return link.hello.partial and any(
        not each.repair_history.compared and each.start_ns > since_ns for each in full_links(links)
    )


def reopen(links: Iterable[Link], origin: int) -> None:
    """Allow pulls of `origin` from partial peers again.

    Other members have closed a part of the gap, so the log of a partial peer may now cover the rest.
    """
    for link in links:
        if link.hello.partial:
            link.too_old.pop(origin, None)


# ---- answers and notices for partial members ------------------------------------------------------------------------


class PartialMembers:
    """Answers the lookups of old nodes that store only some keys, and tells them of changes that they would miss."""

    def __init__(self, lwwmap: LWWMap, members: Members, links: dict[int, Link], ready: dict[int, None]) -> None:
        self._map = lwwmap
        self._members = members
        self._links = links
        self._ready = ready
        # For each origin, the stamp of its last write that arrived outside the log. Partial members cannot pull such
        # writes, so `notify_gaps` tells them.
        self._unlogged: dict[int, int] = {}

    def asked(self, link: Link, question: Question, reading: Reading) -> None:
        """Queue a partial member's question about a key that it does not store. `answer` replies later."""
        behind = self._answer(question, reading).behind
        # Empty the list of writes that the asker has forgotten before queuing the question. The list may have thousands
        # of frontiers, and was needed only to compute `behind`.
        link.compat.questions.append((question._replace(forgotten=[]), behind))
        self._ready[link.number] = None

    def answer(self, link: Link, reading: Reading) -> None:
        """Answer as many questions as fill a frame. Large values are only announced: the peer fetches their chunks."""
        while link.compat.questions and link.waiting < self._map.tuning.frame_bytes:
            question, behind = link.compat.questions.popleft()
            notified = self._answer(question, reading)
            entries = [(key, self._map.large.as_sent(key, entry)) for key, entry in notified.entries]
            link.send(encode(notified._replace(behind=behind, entries=entries)))

    def _answer(self, question: Question, reading: Reading) -> Answer:
        """The entries of a key, with the clears of its namespaces, and whether the asker may know of newer ones."""
        lwwmap, (key, number, forgotten) = self._map, question
        entries = lwwmap.counters.tally(key).parts(reading.wall_ms)
        for each in (key, *lwwmap.clears.clears_of(key)):
            if each in lwwmap.table.entries:
                entries[each] = lwwmap.table.entries[each]
        found = {each: entry for each, entry in entries.items() if not lwwmap.removes(each, entry)}
        # The asker lists the writes that it has heard of and forgotten. Our answer may be outdated (`behind`) if we
        # have not received one of them, and that write is newer than our entry.
        order, reach = order_of(found[key]) if key in found else (0, 0, 0), lwwmap.context.reach
        behind = any(reach(origin) < stamp and (stamp, stamp, origin) > order for origin, stamp in forgotten)
        return Answer(key, number, behind, list(found.items()))

    def notify_gone(self, gone: list[tuple[Key, int, int]]) -> None:
        """Tell partial members of versions that a GONE message or a repair removed here. No log records these."""
        for link in self._links.values() if gone else ():
            if link.hello.partial:
                link.send_gone(gone, self._map.table.entries)
                self._ready[link.number] = None

    def not_logged(self, versions: Iterable[tuple[int, int]]) -> None:
        """Record versions that peers cannot pull from the log here.

        They came in a repair or from a disk, or their log was dropped.
        """
        unlogged = self._unlogged
        for stamp, origin in versions:
            if stamp > unlogged.get(origin, 0):
                unlogged[origin] = stamp

    def notify_gaps(self, link: Link) -> None:
        """Send TOO_OLD to a partial peer, once, for writes of ended processes that it cannot pull from any log.

        The peer then drops its entries, because those writes may have replaced some of them.
        """
        reach = self._map.context.reach
        self._unlogged = {origin: last for origin, last in self._unlogged.items() if reach(origin) < last}
        for origin, last in self._unlogged.items() if link.hello.partial else ():
            if link.compat.lost.get(origin, 0) < last and self._members.is_gone(origin):
                link.compat.lost[origin] = last
                link.send(encode(TooOld(origin, last)))

    def clear(self) -> None:
        """Forget the recorded versions, because the replica begins again with an empty context."""
        self._unlogged.clear()


class TopologyWithPartial(Topology):
    """A topology that also sends writes to partial members. They never forward, and compute the same routes.

    A partial member gets all writes from one replica of its region, and sends its own writes to the gateway. If its
    region has no replica, the member is treated as a region of its own: it gets a copy of every write, and sends its
    writes to all other regions.
    """

    def see(self, members: Iterable[Receiver]) -> None:
        """Compute the routes among the full members, and choose the replica that sends writes to each partial one."""
        places = list(members)
        super().see(place for place in places if not place.partial)
        self._region_of |= {place.origin: place.region for place in places}
        partial, here = [place for place in places if place.partial], self._regions[self.region]
        self._alone = [origin for origin, region, _ in partial if region not in self._regions]
        self._above = {origin: nearest(here, origin) for origin, region, _ in partial if region == self.region}

    def targets(self, origin: int, role: ReceivedAs, linked: Container[int]) -> dict[int, Delivery]:
        """The targets of `Topology.targets`, and the linked partial members that this replica supplies."""
        notified = [leaf for leaf, above in self._above.items() if above == self.origin]
        if self._crosses(origin, role):
            notified += self._alone
        copies = {member: Delivery.COPY for member in notified if member in linked and member != origin}
        return super().targets(origin, role, linked) | copies

    def neighbours(self) -> dict[int, None]:
        """The neighbours of `Topology.neighbours`, and the partial members that need a link to this replica."""
        found = [
            leaf
            for leaf, above in self._above.items()
            if self.origin in (above, *self.order(self.region, group_of(leaf))[:2])
        ]
        if self._alone and any(self.origin in self._crossing(self.region, group) for group in range(GROUPS)):
            found += self._alone
        return dict.fromkeys(found) | super().neighbours()
