"""W5 and N7: how a writer that waits (`wait_replicated`) learns which members have its writes."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from crdtcache.core.clock import STEP, Reading
from crdtcache.core.link_state import Link
from crdtcache.core.members.member_list import Member
from crdtcache.core.replica_state import ReplicaState
from crdtcache.core.spread.forwarding import Forwarding
from crdtcache.core.spread.topology import Role
from crdtcache.core.wire.frames import encode
from crdtcache.core.wire.messages import Ack, HasFollowers, Slice

_MOST_ASKING = 256  # origins of followers whose acks are kept


class Owed(NamedTuple):
    """An ack that waits until the followers here show the writes (N7)."""

    origin: int  # the writer
    upto: int  # the ack covers its writes up to this stamp
    asker: int  # the link on which the request came


class AckBook:
    """The acks that one replica has received, owes and forwards. `followed` is true if it has followers."""

    def __init__(self, state: ReplicaState, forwarding: Forwarding) -> None:
        self._state, self._map, self._members = state, state.map, state.members
        self._links, self._ready, self._forwarding = state.links, state.ready, forwarding
        # The own origin, or that of a follower -> member -> how far it has accounted for those writes, and shows them.
        self._acks: dict[int, dict[int, int]] = {}
        # Origin -> the last slice that requested rows and was forwarded: its end, and the link on which it came.
        self._asked: dict[int, tuple[int, int]] = {}
        self._passed: dict[tuple[int, int], int] = {}  # the last acks for others: (member, origin) -> how far
        self._short: dict[int, tuple[int, int]] = {}  # acks that end before a large value: origin -> end, link
        self.followed = False
        self.owed: dict[int, Owed] = {}  # by origin
        self.on_owed: Callable[[], None] = _nothing

    def renamed(self) -> None:
        """The replica has become another member."""
        self._acks.clear()

    # ---- the writer -----------------------------------------------------------------------------------------------

    def ask(self, reading: Reading, origin: int = 0, *, region: str | None = None) -> None:
        """Request from all members at once how far they have accounted for the own writes, or for a follower's.

        `region`: only its members are asked for the own writes.
        """
        own = self._map.origin
        if origin not in (0, own):
            self._ask_for(origin)
            return
        # Each request has a greater stamp than the last one. Otherwise members that forward it would take it for the
        # same.
        self._map.context.advance(own, self._map.clock.announce(reading.wall_ms))
        for number, link in self._links.items():
            if own in link.feed.cursors and region in (None, link.hello.region):
                link.feed.asks[own] = None
                self._ready[number] = None

    def _ask_for(self, origin: int) -> None:
        """Request acks for a follower's writes.

        Each request needs a greater stamp. The follower's next one is a multiple of `STEP`, so those before it are
        free.
        """
        context = self._map.context
        if origin not in context.frontier:
            return
        self._acks[origin] = self._acks.pop(origin, {})
        if len(self._acks) > _MOST_ASKING:
            del self._acks[next(each for each in self._acks if each != self._map.origin)]
        since = context.frontier[origin]
        context.advance(origin, min(since + 1, since | (STEP - 1)))
        self._forwarding.took(origin, since, Role.WRITER, ask=True)

    def acknowledged(self, version: tuple[int, int], *, shown: bool = False) -> list[int]:
        """The members that are known to have accounted for this version, and for all earlier ones of its origin.

        A peer that is still fetching one of their values here is not among them: its readers see the value before.
        `shown`: their followers must show it, too (N7).
        """
        stamp, origin = version
        acked = self._acks.get(origin, {}).items()
        has = [k for k in self._links.values() if k.rows.get(origin, 0) >= stamp and not (shown and k.peer.followed)]
        linked = [link.hello.origin for link in has if not link.values.is_taking(origin, stamp)]
        return list(dict.fromkeys([*linked, *(member for member, upto in acked if upto >= stamp)]))

    def known_of(self, origin: int) -> dict[int, int]:
        """The writes that a member has accounted for, as far as it has reported: origin -> stamp."""
        link, own = self._state.link_to(origin), self._map.origin
        return link.rows if link is not None else {own: self._acks.get(own, {}).get(origin, 0)}

    # ---- the other members ----------------------------------------------------------------------------------------

    def is_new_request(self, part: Slice, link: Link) -> bool:
        """Whether a slice carries a request that was not passed on yet. If so, acks go back through `link`."""
        # A writer whose row was pruned has ended long ago. It waits for no answer.
        waits = part.ack and part.origin in self._map.context.frontier
        if not waits or part.hi <= self._asked.get(part.origin, (0, 0))[0]:
            return False
        self._asked[part.origin] = part.hi, link.number
        if len(self._asked) > self._map.tuning.origins:
            del self._asked[next(iter(self._asked))]
        return True

    def answer(self, origin: int, asker: Link) -> None:
        """A caller at `origin` waits. Send it this member's row, and without a link an ack through `asker`.

        N7: with followers, the ack goes in any case, and only when they show the writes (`confirm`).
        """
        link = self._forwarding.link_of.get(origin)
        if link is not None:
            link.feed.due_rows[origin] = None
            self._ready[link.number] = None
        if self.followed or link is None:
            self._send_or_owe(origin, asker)

    def _send_or_owe(self, origin: int, link: Link) -> None:
        if self.followed:
            self.owed[origin] = Owed(origin, self._map.context.frontier.get(origin, 0), link.number)
            self.on_owed()
        else:
            self._send_shown(origin, link)

    def confirm(self, owed: Owed) -> None:
        """The followers here show these writes."""
        link = self._forwarding.link_of.get(owed.origin) or self._links.get(owed.asker)
        if link is not None:
            self._state.send(link, Ack(self._map.origin, owed.origin, owed.upto))

    def set_followed(self, *, followed: bool) -> None:
        """Announce to the peers whether there are followers here. The message reaches each one before any later row."""
        if followed != self.followed:
            self.followed = followed
            for link in self._links.values():
                self._state.send(link, HasFollowers(followed))

    def met(self, link: Link) -> None:
        """A link is up. Call it before any row is sent on it."""
        if self.followed:
            link.send(encode(HasFollowers(any=True)))

    def parted(self, member: Member) -> None:
        """The link to `member` is lost. It may wait for this replica's row, so another member gets an ack for it."""
        origin, links = member.row.origin, self._links.values()
        if links and origin in self._map.context.last and not member.claim.gone:
            link = max(links, key=lambda link: link.rows.get(origin, 0))  # most likely, it still has a link to it
            self._send_or_owe(origin, link)

    def fetched(self) -> None:
        """A chunk of a large value has come. Complete the acks that have waited for that value."""
        for origin, (upto, number) in list(self._short.items()):
            link = self._state.link_to(origin) or self._links.get(number)
            if link is None:
                del self._short[origin]
            elif self._shown_upto(origin) > upto:
                self._send_shown(origin, link)

    def _send_shown(self, origin: int, link: Link) -> None:
        upto = self._shown_upto(origin)
        self._state.send(link, Ack(self._map.origin, origin, upto))
        self._short.pop(origin, None)
        if upto < self._map.context.frontier.get(origin, 0):
            self._short[origin] = upto, link.number
            if len(self._short) > self._map.tuning.origins:
                del self._short[next(iter(self._short))]

    def _shown_upto(self, origin: int) -> int:
        """The frontier of `origin`, but before a large value that is still being fetched. The writer cannot know."""
        large = self._map.large
        before = [at - 1 for key, (at, by) in large.awaited.items() if by == origin and large.is_awaited(key)]
        return min([self._map.context.frontier.get(origin, 0), *before])

    def take(self, ack: Ack) -> None:
        """An ack for this replica, or for another member without a link to its sender. Then it is forwarded.

        It is forwarded once. Otherwise members that take each other for the asker would send it round for ever.
        """
        member, origin, upto = ack
        if origin == self._map.origin or origin in self._acks:
            if member in self._members.known:
                acked = self._acks.setdefault(origin, {})
                acked[member] = max(upto, acked.get(member, 0))
                if len(acked) > len(self._members.known):
                    self._acks[origin] = {each: upto for each, upto in acked.items() if each in self._members.known}
            return
        link = self._forwarding.link_of.get(origin) or self._links.get(self._asked.get(origin, (0, 0))[1])
        news = upto > self._passed.get((member, origin), 0)
        if news and link is not None and link.hello.origin != member:
            self._passed[member, origin] = upto
            if len(self._passed) > self._map.tuning.origins:
                del self._passed[next(iter(self._passed))]
            self._state.send(link, ack)


def _nothing() -> None:
    """In place of a lambda, because the explorer of the simulator pickles replicas."""
