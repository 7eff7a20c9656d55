"""Forwards writes. It decides which links carry the next writes of which origin, in the order that `topology` computes.

own write        sent on the links of all targets, from a cursor that began when they became targets
slice received   the part that moved the frontier is sent on to the targets of this member
pulled           the same. This member takes the place of the one that should have sent the writes.

Decision: a forwarded origin has a cursor on a link only while some of its writes are to be sent. The next slice sets it
again, to the old frontier. The child is at the same place if it has received everything before. If not, it sees a gap
and pulls. So there is no state about children to maintain. If an entry node changes, only the view changes, and nothing
is handed over.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtcache.core.clock import NEVER, Reading
from crdtcache.core.codec import encode
from crdtcache.core.exchange.links import Link
from crdtcache.core.exchange.state import State
from crdtcache.core.exchange.topology import Place, Role, Spread, Tell
from crdtcache.core.members.members import Member
from crdtcache.core.messages import Receipt

__all__ = ["Forwarding"]

_MS = 1_000_000
_AT_ONCE = 32  # up to this many members, the view is computed at every change; with more, after a while
_QUICK = 64  # with this many members it takes about 10 ms


class Forwarding:
    """Sets the cursors of one replica's `links`, and puts links with something to send into `ready`."""

    __slots__ = (
        "_due_ns",
        "_held",
        "_link_of",
        "_links",
        "_members",
        "_passed",
        "_ready",
        "_spread",
        "_told",
        "_tuning",
        "_wait_ns",
        "receipts",
    )

    def __init__(self, state: State) -> None:
        self._held = state.map
        self._members = state.members
        self._links = state.links
        self._ready = state.ready
        self._tuning = tuning = state.tuning
        self._spread = Spread(state.map.origin, state.region, tuning.star_members, tuning.fan_out)
        self._wait_ns = tuning.graft_delay_ms * _MS
        self._link_of: dict[int, Link] = {}
        self._told: dict[tuple[int, Role], dict[int, Tell]] = {}
        self.receipts: dict[int, int] = {}  # member without a link -> how far it has accounted for own writes
        self._passed: dict[tuple[int, int], int] = {}  # the last receipts for others: (member, origin) -> how far
        self._due_ns = 0  # when the view is computed again; 0: nothing has changed

    def renamed(self) -> None:
        """The replica has become another member, without links."""
        self._spread.origin = self._held.origin
        self.receipts.clear()
        self._look(0)

    def changed(self, reading: Reading) -> None:
        """A link has come or gone, or the standing of a member has changed."""
        # At once, too, when there first are too many members for a full mesh. Otherwise all would be dialled meanwhile.
        known = len(self._members.known)
        few = known < self._tuning.full_mesh and not self._leaves(self._members.known.values())
        if known <= _AT_ONCE or (self._members.mesh is None and not few):
            self._look(reading.mono_ns)
        elif not self._due_ns:
            # The longer it takes, the longer it waits. So no peer keeps this node busy by inventing members or regions.
            useful = len(self._members.mesh or ())  # at most 75, unless there are many regions
            slow = max(1, known // _QUICK) * min(16, 1 + useful // self._tuning.full_mesh // 2)
            self._due_ns = reading.mono_ns + self._wait_ns * slow

    def due_ns(self) -> int:
        """When the view is computed again."""
        return self._due_ns or NEVER

    def look(self, reading: Reading) -> None:
        """Compute the view if that is due."""
        if self._due_ns and self._due_ns <= reading.mono_ns:
            self._look(reading.mono_ns)

    def _look(self, now_ns: int) -> None:
        self._due_ns = 0
        self._spread.partial = self._held.partial
        self._link_of = {link.hello.origin: link for link in self._links.values()}
        for member in [member for member in self.receipts if member not in self._members.known]:
            del self.receipts[member]
        alive = self._members.alive(now_ns)
        self._members.linked_anew(self._mesh(alive, now_ns), now_ns)
        # A member that should have a link but has none can receive nothing. Members without a useful link get writes
        # from others.
        self._spread.see(_places(m for m in alive if m.link is not None or not self._members.worth(m.row.origin)))
        self._told.clear()
        own, context = self._held.origin, self._held.context
        targets = self._targets(own, Role.WRITER)
        for member, link in self._link_of.items():
            tell = targets.get(member)
            if tell is link.carries:
                continue
            link.carries = tell
            link.entries[own] = tell is Tell.ENTRY
            if tell is not None and link.start_ns < now_ns:  # a new link begins with all rows anyway
                link.due_rows[own] = None
                self._ready[link.number] = None
            if tell in (Tell.COPY, Tell.ENTRY):
                # It begins at the end of the log, with a row. The peer pulls the earlier writes that it lacks.
                link.cursors.setdefault(own, context.frontier[own])
            elif link.cursors.get(own, 0) >= context.last.get(own, 0):
                link.cursors.pop(own, None)
                link.asks.pop(own, None)
            elif own in link.cursors:  # the last writes are still to be sent, and `wrote` passes over this link now
                self._ready[link.number] = None

    def _mesh(self, alive: list[Member], now_ns: int) -> dict[int, None] | None:
        """The members with which a link is useful, if there are too many for links with all.

        This includes the useful links of the view with all members that are down. So after a cut in the middle, both
        halves try to restore the same links.
        """
        most = self._tuning.full_mesh if self._members.mesh is None else self._tuning.full_mesh * 3 // 4
        full = [member for member in alive if not member.row.partial]
        if len(full) < most and not self._leaves(alive):
            return None
        self._spread.see(_places(alive))
        mesh = self._spread.neighbours()
        away = self._members.alive(now_ns, self._tuning.redial_patience_ms)
        if len(away) > len(alive):
            self._spread.see(_places(away))
            mesh |= self._spread.neighbours()
        if len(full) < most and not self._held.partial:
            mesh |= dict.fromkeys([member.row.origin for member in full])
        return mesh

    def _leaves(self, members: Iterable[Member]) -> bool:
        """Whether this replica or one of `members` is partial. Then some links are of no use."""
        return self._held.partial or any(member.row.partial for member in members)

    def _targets(self, origin: int, role: Role) -> dict[int, Tell]:
        targets = self._told.get((origin, role))
        if targets is None:
            targets = self._told[origin, role] = self._spread.targets(origin, role, self._link_of)
        return targets

    def wrote(self) -> None:
        """This replica has written."""
        for number, link in self._links.items():
            if link.carries is not None:
                self._ready[number] = None
                if link.carries is Tell.ROW:
                    link.due_rows[self._held.origin] = None

    def ask(self, reading: Reading) -> None:
        """A caller waits until other members have the own writes. Request a row from all of them."""
        own = self._held.origin
        # Each request has a greater stamp than the last one. Otherwise members that forward it would take it for the
        # same.
        self._held.context.advance(own, self._held.clock.announce(reading.wall_ms))
        for number, link in self._links.items():
            if own in link.cursors:
                link.asks[own] = None
                self._ready[number] = None

    def answer(self, origin: int, asker: Link) -> None:
        """Send this member's row to `origin`, where a caller waits. Without a link, send a receipt through `asker`."""
        link = self._link_of.get(origin)
        if link is not None:
            link.due_rows[origin] = None
        else:
            link = asker
            link.say(encode(Receipt(self._held.origin, origin, self._held.context.frontier.get(origin, 0))))
        self._ready[link.number] = None

    def parted(self, member: Member) -> None:
        """The link to `member` is lost. It may wait for this replica's row, so another member gets a receipt for it."""
        origin, links = member.row.origin, self._links.values()
        if links and origin in self._held.context.last and not member.claim.gone:
            link = max(links, key=lambda link: link.rows.get(origin, 0))  # most likely, it still has a link to it
            # The writer cannot see any more that a large value is still being fetched. So the receipt ends before it.
            large = self._held.large
            before = [at - 1 for key, (at, by) in large.awaited.items() if by == origin and large.is_awaited(key)]
            link.say(encode(Receipt(self._held.origin, origin, min([self._held.context.frontier[origin], *before]))))
            self._ready[link.number] = None

    def receipt(self, receipt: Receipt, asker: int) -> None:
        """A receipt for this replica, or for another member without a link to its sender. Then it is forwarded.

        It is forwarded once. Otherwise members that take each other for the asker would send it round for ever.
        """
        member, origin, upto = receipt
        if origin == self._held.origin:
            if member in self._members.known:
                self.receipts[member] = max(upto, self.receipts.get(member, 0))
            return
        link = self._link_of.get(origin) or self._links.get(asker)
        news = upto > self._passed.get((member, origin), 0)
        if news and link is not None and link.hello.origin != member:
            self._passed[member, origin] = upto
            if len(self._passed) > self._tuning.origins:
                del self._passed[next(iter(self._passed))]
            link.say(encode(receipt))
            self._ready[link.number] = None

    def took(self, origin: int, since: int, role: Role, *, ask: bool = False) -> None:
        """Forward the writes of `origin` between `since` and its frontier.

        `ask`: a caller at `origin` waits for the rows of all members, even of those that have received everything.
        """
        last = self._held.context.last.get(origin, 0)
        for member, tell in self._targets(origin, role).items():
            link = self._link_of[member]
            if link.rows.get(origin, 0) >= last and not ask:
                continue
            if tell is Tell.ROW or (role is Role.JOINED and not ask):
                link.due_rows[origin] = None
            else:
                if ask:
                    link.asks[origin] = None
                link.cursors.setdefault(origin, since)
                link.entries[origin] = tell is Tell.ENTRY
            self._ready[link.number] = None


def _places(members: Iterable[Member]) -> list[Place]:
    return [Place(member.row.origin, member.row.region, member.row.partial) for member in members]
