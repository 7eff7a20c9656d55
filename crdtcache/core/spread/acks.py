"""W5 and N7: how a writer that waits (`wait_replicated`) learns which members have its writes."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple, TypeVar

from crdtcache.core.clock import STEP, Reading
from crdtcache.core.link_state import Link, Scope
from crdtcache.core.members.member_list import Member
from crdtcache.core.replica_state import ReplicaState
from crdtcache.core.spread.forwarding import Forwarding
from crdtcache.core.spread.topology import Role
from crdtcache.core.wire.frames import encode
from crdtcache.core.wire.messages import Ack, HasFollowers, Pull, Slice

_MOST_ASKING = 256  # the most origins of followers for which received acks are kept
_PURGE_EVERY = 32  # after this many new members have acknowledged, the acks of ended ones are dropped
_MOST_NOTES = 4_096  # the size limit of each dict that tracks the requests and acks of other members
_K = TypeVar("_K")
_V = TypeVar("_V")


class Owed(NamedTuple):
    """An ack that waits until the followers here show the writes (N7)."""

    origin: int  # the writer
    upto: int  # the ack covers its writes up to this stamp
    asker: int  # the link on which the request came


class _Deferred(NamedTuple):
    """A request that has come before its writes. It is answered again, and passed on, when they are here."""

    last: int  # the stamp of the last write that must arrive first
    asker: int  # the link on which the request came
    scope: Scope


class AckBook:
    """The acks that one replica has received, owes and forwards. `followed` is true if it has followers."""

    def __init__(self, state: ReplicaState, forwarding: Forwarding) -> None:
        self._state, self._map, self._members = state, state.map, state.members
        self._links, self._ready, self._forwarding = state.links, state.ready, forwarding
        # The received acks, by writer and then by member: the stamp up to which that member shows the writes. A writer
        # is this replica or one of its followers.
        self._acks: dict[int, dict[int, int]] = {}
        # Origin -> the last slice that requested rows and was forwarded: its end, and the link on which it came.
        self._asked: dict[int, tuple[int, int]] = {}
        self._deferred: dict[int, _Deferred] = {}  # by origin, the requests for acks that arrived before their writes
        # For each (member, origin), the stamp of the last ack that was relayed. No ack is relayed twice.
        self._passed: dict[tuple[int, int], int] = {}
        # The acks that stopped short of a large value which is still being fetched: origin -> (stamp, link). Another
        # ack follows when the value is here.
        self._short: dict[int, tuple[int, int]] = {}
        self.followed = False
        self.owed: dict[int, Owed] = {}  # by origin, the acks that wait until this replica's followers show the writes
        self.on_owed: Callable[[], None] = _nothing

    def renamed(self) -> None:
        """Drop the received acks, because the replica has taken a new origin."""
        self._acks.clear()

    # ---- the writer -----------------------------------------------------------------------------------------------

    def ask(self, reading: Reading, origin: int = 0, *, region: str | None = None) -> None:
        """Ask all members to acknowledge the own writes, or those of the follower `origin`, without delay.

        `region`: only its members are asked.
        """
        own, scope = self._map.origin, Scope.REGION if region == self._state.region else Scope.ALL
        if origin in (0, own):
            self.stamp_request(own, reading)
            for number, link in self._links.items():
                if own in link.feed.cursors and region in (None, link.hello.region):
                    link.feed.ask(own, scope)
                    self._ready[number] = None
        elif (since := self._map.context.frontier.get(origin)) is not None:
            self._acks[origin] = self._acks.pop(origin, {})
            if len(self._acks) > _MOST_ASKING:
                del self._acks[next(each for each in self._acks if each != own)]
            self.stamp_request(origin, reading)
            self._forwarding.took(origin, since, Role.WRITER, ask=scope)

    def stamp_request(self, origin: int, reading: Reading) -> None:
        """Raise the frontier of `origin` a little, so that members can tell this request for acks from the last one.

        A follower's next stamp is a multiple of `STEP`, so its frontier may rise to just below that.
        """
        context = self._map.context
        if origin == self._map.origin:
            context.advance(origin, self._map.clock.announce(reading.wall_ms))
        else:
            context.advance(origin, min(context.frontier[origin] + 1, context.frontier[origin] | (STEP - 1)))

    def acknowledged(self, version: tuple[int, int], *, shown: bool = False, asked: bool = False) -> list[int]:
        """The members that are known to have accounted for this version, and for all earlier ones of its origin.

        A peer that is still fetching one of their values here is not among them: its readers see the value before.
        `shown`: their followers must show it, too (N7). `asked`: the caller requests acks. Then a row does not count
        for a large value, which the peer may be fetching from another member.
        """
        stamp, origin = version
        acked, large = self._acks.get(origin, {}), min(stamp, self._map.large.last_sent) if asked else 0
        by_row = [
            link.hello.origin
            for link in self._links.values()
            if link.rows.get(origin, 0) >= stamp > acked.get(link.hello.origin, -1)
            and not (shown and link.peer.followed)
            and not (link.hello.always_acks and acked.get(link.hello.origin, 0) < large)
            and not link.values.is_taking(origin, stamp)
        ]
        return by_row + [member for member, upto in acked.items() if upto >= stamp]

    def known_of(self, origin: int) -> dict[int, int]:
        """The writes that a member has accounted for, as far as it has reported: origin -> stamp."""
        link, own = self._state.link_to(origin), self._map.origin
        return link.rows if link is not None else {own: self._acks.get(own, {}).get(origin, 0)}

    # ---- the other members ----------------------------------------------------------------------------------------

    def take_request(self, part: Slice, link: Link, reading: Reading) -> Scope:
        """After a slice was applied: answer its request, or one that has waited for its writes.

        Returns the members to which a request is to be passed on.
        """
        origin, frontier, onward = part.origin, self._map.context.reach(part.origin), Scope.NONE
        deferred = self._deferred.get(origin)
        if deferred is not None and deferred.last <= frontier:
            onward = self._deferred.pop(origin).scope
            self.answer(origin, self._links.get(deferred.asker, link))
        # A writer whose row was pruned has ended long ago. It waits for no answer.
        if not part.ack or origin not in self._map.context.frontier:
            return onward
        scope = Scope.REGION if part.near else Scope.ALL
        self.answer(origin, link)
        if frontier < min(part.lo, part.last):
            self._defer(origin, _Deferred(part.last, link.number, scope), reading)
        if part.hi <= self._asked.get(origin, (0, 0))[0]:
            return onward
        self._remember(self._asked, origin, (part.hi, link.number))
        return max(scope, onward)

    def _defer(self, origin: int, request: _Deferred, reading: Reading) -> None:
        """W7: pull the missing writes at once from an asker in this region. It has them, and it is not stalled."""
        state, link, earlier = self._state, self._links[request.asker], self._deferred.get(origin)
        self._remember(self._deferred, origin, request)
        is_repeated = earlier is not None and earlier.asker == link.number
        if is_repeated or link.hello.region != state.region or origin in link.too_old or state.bootstrapping:
            return
        if state.gaps.redirect(origin, link.number, reading.mono_ns):
            state.send(link, Pull(origin, self._map.context.reach(origin)))
            state.counts["pulls"] += 1

    def _remember(self, notes: dict[_K, _V], key: _K, note: _V) -> None:
        notes[key] = note
        if len(notes) > _MOST_NOTES:
            del notes[next(iter(notes))]

    def answer(self, origin: int, asker: Link) -> None:
        """A caller at `origin` waits. Send it an ack and this member's row, or without a link an ack through `asker`.

        N7: with followers, the ack goes only when they show the writes (`confirm`).
        """
        link = self._state.link_to(origin)
        if link is not None:
            link.feed.due_rows[origin] = None
            self._ready[link.number] = None
        self._send_or_owe(origin, link or asker)

    def _send_or_owe(self, origin: int, link: Link) -> None:
        if self.followed:
            self.owed[origin] = Owed(origin, self._map.context.frontier.get(origin, 0), link.number)
            self.on_owed()
        else:
            self._send_shown(origin, link)

    def confirm(self, owed: Owed) -> None:
        """Send an ack that was held back, now that the followers here show its writes."""
        link = self._state.link_to(owed.origin) or self._links.get(owed.asker)
        if link is not None:
            self._state.send(link, self._ack(owed.origin, owed.upto))

    def set_followed(self, *, followed: bool) -> None:
        """Announce to the peers whether there are followers here. The message reaches each one before any later row."""
        if followed != self.followed:
            self.followed = followed
            for link in self._links.values():
                self._state.send(link, HasFollowers(followed))

    def met(self, link: Link) -> None:
        """Tell a newly linked peer if there are followers here. Call it before any row, which could pass for an ack."""
        if self.followed:
            link.send(encode(HasFollowers(any=True)))

    def parted(self, member: Member) -> None:
        """The link to `member` is lost. It may wait for this replica's row, so another member gets an ack for it."""
        origin, links = member.row.origin, self._links.values()
        if links and origin in self._map.context.last and not member.claim.gone:
            # The peer that has most of the member's writes is the likeliest to still have a link to it.
            link = max(links, key=lambda link: link.rows.get(origin, 0))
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
        self._state.send(link, self._ack(origin, upto))
        self._short.pop(origin, None)
        if upto < self._map.context.frontier.get(origin, 0):
            self._remember(self._short, origin, (upto, link.number))

    def _ack(self, origin: int, upto: int) -> Ack:
        return Ack(self._map.origin, origin, upto, self._map.context.last.get(self._map.origin, 0))

    def _shown_upto(self, origin: int) -> int:
        """The stamp to acknowledge for `origin`: its frontier, or just before a large value that is still awaited."""
        large = self._map.large
        before = [at - 1 for key, (at, by) in large.awaited.items() if by == origin and large.is_awaited(key)]
        return min([self._map.context.frontier.get(origin, 0), *before])

    def take(self, ack: Ack) -> None:
        """Record an ack for this replica or its followers. Forward any other ack toward the writer that waits for it.

        It is forwarded once. Otherwise members that take each other for the asker would send it round for ever.
        """
        member, origin, upto, last = ack
        if origin == self._map.origin or origin in self._acks:
            if (sender := self._members.known.get(member)) is not None:
                sender.last_write = max(last, sender.last_write)
                acked = self._acks.setdefault(origin, {})
                is_new = member not in acked
                acked[member] = max(upto, acked.get(member, 0))
                if is_new and not len(acked) % _PURGE_EVERY:
                    self._acks[origin] = {each: at for each, at in acked.items() if not self._members.has_ended(each)}
            return
        link = self._state.link_to(origin) or self._links.get(self._asked.get(origin, (0, 0))[1])
        news = upto > self._passed.get((member, origin), 0)
        if news and link is not None and link.hello.origin != member:
            self._remember(self._passed, (member, origin), upto)
            self._state.send(link, ack)


def _nothing() -> None:
    """The default for `on_owed`. It is no lambda, because the simulator's explorer pickles replicas."""
