"""Processes incoming messages, after their frame was decoded.

    SLICE        apply it (C2) and forward it; missing writes before or after it become a gap
    CONTEXT      apply its rows (C4), learn its members and its clock; answer if the peer lacks writes
    PULL         set a cursor
    TOO_OLD      open a session
    GONE         forget exactly that version
    FETCH, PART  see `fetches`
    CLAIMS, PROBE, HEARD   see `detector`
    the others   see `sessions`

Decision: the clear mark is applied before the rest of a message, because cleared entries must not be shown.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdtcache.core.clock import Guard, Reading, stamp_ms
from crdtcache.core.codec import encode
from crdtcache.core.entry import EXPIRES, STAMP, TOUCH, Key
from crdtcache.core.exchange.forwarding import Forwarding
from crdtcache.core.exchange.links import Link
from crdtcache.core.exchange.outbox import MOST_ROWS, Outbox
from crdtcache.core.exchange.sessions import Sessions
from crdtcache.core.exchange.state import State
from crdtcache.core.exchange.topology import Role
from crdtcache.core.map.counters import named
from crdtcache.core.map.partial import evict
from crdtcache.core.map.slices import apply_slice
from crdtcache.core.members.connection import PeerFault
from crdtcache.core.members.correction import Line, line_of, plausible
from crdtcache.core.members.detector import Detector
from crdtcache.core.messages import (
    Answer,
    Claims,
    Context,
    Fetch,
    Gone,
    Heard,
    Items,
    Leaving,
    MemberRow,
    Message,
    OfValues,
    Open,
    Part,
    Probe,
    Pull,
    Question,
    Ready,
    Receipt,
    Slice,
    TooOld,
)

__all__ = ["Inbox"]

_MS = 1_000_000


class Inbox:
    """Processes the messages of one replica. Raises `PeerFault` if the link must be closed."""

    __slots__ = (
        "_asked",
        "_counts",
        "_detector",
        "_forwarding",
        "_gaps",
        "_held",
        "_members",
        "_outbox",
        "_ready",
        "_sessions",
        "_state",
        "_tuning",
    )

    def __init__(
        self, state: State, detector: Detector, outbox: Outbox, forwarding: Forwarding, sessions: Sessions
    ) -> None:
        self._state = state
        self._held = state.map
        self._tuning = state.tuning
        self._members = state.members
        self._gaps = state.gaps
        self._counts = state.counts
        self._ready = state.ready
        self._detector = detector
        self._outbox = outbox
        self._forwarding = forwarding
        self._sessions = sessions
        # Origin -> the last slice that requested rows and was forwarded: its end, and the link on which it came.
        self._asked: dict[int, tuple[int, int]] = {}

    def take(self, link: Link, message: Message, reading: Reading) -> None:
        """Process one message of a link that is up."""
        match message:
            case Slice():
                self._on_slice(link, message, reading)
            case Context():
                self._on_context(link, message, reading)
            case Pull():
                self._on_pull(link, message)
            case TooOld():
                self._on_too_old(link, message, reading)
            case Receipt():
                self._forwarding.receipt(message, self._asked.get(message.origin, (0, 0))[1])
            case Gone():
                gone = [each for each in message.versions if self._held.gone(each[0], each[1:], reading)]
                self._counts["gone"] += len(gone)
                self._outbox.tell_partial(gone)
            case Fetch() | Part() | Question() | Answer():
                self._on_value(link, message, reading)
            case Claims():
                self._detector.told(link, message, reading.mono_ns)
            case Probe():
                self._detector.asked(link, message, reading.mono_ns)
            case Heard():
                self._detector.vouched(message, reading.mono_ns)
            case Leaving():
                link.leaves = True
            case Open() | Ready() if not self._believe(link, message.clear_mark, reading):
                pass
            case _:
                self._sessions.receive(link, message, reading)

    def _on_value(self, link: Link, message: OfValues, reading: Reading) -> None:
        match message:
            case Fetch():
                self._state.recalls.request(link, message)
            case Part():
                self._state.fetches.part(link, message, reading)
            case Question():
                self._state.questions.asked(link, message, reading)
            case Answer():
                self._state.questions.answered(link, message, reading)

    def _on_slice(self, link: Link, part: Slice, reading: Reading) -> None:
        self._counts["slices_received"] += 1
        if not self._believe(link, part.clear_mark, reading):
            return
        if part.origin == self._held.origin or (not part.items and self._held.context.is_full(part.origin)):
            return
        # To find the slowest clock takes a look at all members. Only entries that have expired already need it.
        before = self._held.context.reach(part.origin)
        # If the log of this origin could not answer a pull, sessions fetch the missing writes branch by branch. New
        # writes are accepted meanwhile, with more dots than usual. Otherwise the branches would differ again as fast as
        # they are compared. All these origins together may have as many dots as a log has records.
        adopts = self._tuning.log_records // len(link.too_old) if part.origin in link.too_old else 0
        self._held.context.cap = max(self._tuning.dots_per_origin, adopts)
        entries = Items.of(part.items).entries
        expired = any(0 < entry[EXPIRES] <= reading.wall_ms for entry in entries)
        applied = apply_slice(self._held, part, reading, self._state.slowest_ms(reading) if expired else None)
        self._counts["entries_received"] += len(entries)
        self._sessions.brought(applied.taken)
        if applied.gone:
            self._outbox.answer_gone(link, applied.gone)
        if applied.ended:
            self._on_late_touches(link, applied.ended, reading)
        if applied.rejected:
            self._counts["rejected"] += applied.rejected
            if link.hello.origin == part.origin and self._compared(link, reading):
                ahead = max(stamp_ms(max(entry[STAMP], entry[TOUCH])) for entry in entries) - reading.wall_ms
                raise PeerFault(f"its clock is {ahead} ms ahead; the limit is {self._tuning.reject_ms}")
        frontier = self._held.context.reach(part.origin)
        # A writer whose row was pruned has ended long ago. It waits for no answer (kitchen-sink seed 200303).
        has_row = part.origin in self._held.context.frontier
        asked = part.ack and has_row and part.hi > self._asked.get(part.origin, (0, 0))[0]
        if asked:
            self._note_asker(part, link)
        if part.ack or self._is_apart(part.origin, link):
            self._forwarding.answer(part.origin, link)
        if frontier > before or asked:
            self._pass_on(link, part, before, asked=asked)
        elif part.items and applied.contiguous:
            self._counts["duplicates"] += 1
        link.brought(part.origin, part.lo, part.hi, whole=applied.whole)
        if self._gaps:
            self._gaps.answered(part.origin, link.number, reading.mono_ns)
            self._gaps.reached(part.origin, frontier)
        if frontier >= part.last:
            return
        due = reading.mono_ns + self._tuning.graft_delay_ms * _MS
        if applied.parked_until_ms:
            self._counts["parked"] += 1
            due = reading.mono_ns + max(1, applied.parked_until_ms - reading.wall_ms) * _MS
            self._gaps.parked(part.origin, due)
        self._gaps.want(part.origin, part.last, due)

    def _is_apart(self, origin: int, link: Link) -> bool:
        """Whether this replica has pulled writes of a living member without a link to it.

        Members of a region do not forward the writer's request for a row. So this replica sends its row unasked.
        """
        if self._gaps.role(origin, link.number) is Role.MEMBER:
            return False
        member = self._members.known.get(origin)
        return member is not None and member.link is None and not member.claim.gone

    def _on_late_touches(self, link: Link, keys: list[Key], reading: Reading) -> None:
        """These entries had died here before touches of them came."""
        if self._held.partial:  # the full members may have heard of them in time, so the next lookup asks
            for key in dict.fromkeys(map(named, keys)):
                evict(self._held, key, reading)
                self._held.absent.uncount(self._held.forgotten.share_of(key))  # and so does the next increment
        else:  # a partial peer holds no sessions, and would hear of it in no other way
            link.better.update(dict.fromkeys(keys))

    def _note_asker(self, part: Slice, link: Link) -> None:
        self._asked[part.origin] = part.hi, link.number
        if len(self._asked) > self._tuning.origins:
            del self._asked[next(iter(self._asked))]

    def _pass_on(self, link: Link, part: Slice, before: int, *, asked: bool) -> None:
        role = Role.ENTRY if part.entry else self._gaps.role(part.origin, link.number)
        if role is not Role.JOINED or asked or self._held.context.reach(part.origin) >= part.last:
            self._forwarding.took(part.origin, before, role, ask=asked)

    def _on_context(self, link: Link, context: Context, reading: Reading) -> None:
        now, line, sender = reading.mono_ns, None, self._members.known[link.hello.origin]
        round_trip_ms = now // _MS - context.heard_ms - context.ago_ms
        if context.heard_ms and round_trip_ms >= 0 and plausible(context.wall_ms):
            half = (round_trip_ms + 1) // 2
            line = Line(line_of(context.wall_ms + half, now), line_of(context.clock_ms + half, now), half + 1, now)
            sender.round_trip_ms = round_trip_ms
        self._members.heard(sender, context.clock_ms, now, line)
        # The rows count even if the clear is not accepted yet: the peer does not tell them again (seed 1280100200).
        believed = self._believe(link, context.clear_mark, reading)
        self.meet(context.members, reading)
        self._detector.correct(link, [member.origin for member in context.members])
        link.prune_mark = context.prune_mark or link.prune_mark
        limit = self._held.clock.limit(reading.wall_ms)
        own = self._held.context
        # The first rows on a link tell of earlier writes, which no slice on it will bring. So they are pulled at once.
        due = reading.mono_ns + (self._tuning.graft_delay_ms * _MS if link.rows else 0)
        frontier = own.frontier
        for row in context.rows:
            origin, last, now = row
            link.heard(row)
            if origin == self._held.origin:
                self._held.sent = max(self._held.sent, now)  # a forked child may never have sent its writes itself
            # Fast path: most rows contain nothing new.
            if now > frontier.get(origin, -1) and origin != self._held.origin:
                if last <= limit and own.apply_row(row, limit):
                    self._held.clock.accept(own.reach(origin))
                elif link.offered(origin) < last <= limit:
                    self._gaps.want(origin, last, due)
        if not context.members:
            return  # a keepalive, or rows about writes that another member forwards: not a complete context
        if len(context.rows) < MOST_ROWS:  # otherwise some rows may have been left out
            link.told = min(link.rows.get(link.hello.origin, 0), limit)
        if self._held.partial:
            self._state.questions.heard(link, reading)
        if self._is_behind(link, context) and reading.mono_ns - link.told_ns >= self._tuning.graft_delay_ms * _MS:
            self._outbox.tell(link, reading)
        if believed:
            self._compare(link, context.root, reading)

    def meet(self, rows: Iterable[MemberRow], reading: Reading) -> None:
        """Learn of members that a peer has met."""
        now = reading.mono_ns
        known = self._members.known
        count = len(known)
        for told in rows:
            member = known.get(told.origin)
            if member is None or member.link is None:
                member = self._members.learn(told, now)
                if member is not None:
                    self._detector.named(member, now, connected=not told.down_ms)
                if told.name == self._members.name and told.origin != self._held.origin and told.down_ms:
                    self._detector.succeed(told.generation, now)
        if len(known) != count:
            self._forwarding.changed(reading)

    def _is_behind(self, link: Link, context: Context) -> bool:
        """Whether the peer lacks a write that it was not told of, or was told of in vain."""
        lasts, theirs, said = self._held.context.last, link.rows, link.said
        for row in context.rows:
            if row.now < lasts.get(row.origin, 0):
                said.pop(row.origin, None)
        return any(last > theirs.get(origin, 0) and last > said.get(origin, 0) for origin, last in lasts.items())

    def _compare(self, link: Link, root: int, reading: Reading) -> None:
        """Open a session if the two digests differ and do not change, although no write is missing.

        This happens after a forced collection, or after a touch that came too late for some members.
        """
        roots = (self._held.digest.root(), root)
        if roots != link.roots or roots[0] == root or self._gaps:
            link.roots, link.differ_ns = roots, reading.mono_ns
        elif reading.mono_ns - link.differ_ns >= self._tuning.compare_ms * _MS:
            link.differ_ns = reading.mono_ns
            self._counts["compared_unequal"] += 1
            self._sessions.open(link, reading, differs=True)

    def _on_pull(self, link: Link, pull: Pull) -> None:
        if pull.lo < self._held.log.floor(pull.origin) or pull.origin not in self._held.context.frontier:
            link.say(encode(self._outbox.refuse(link, pull.origin, pull.lo)))
            self._counts["too_old"] += 1
            return
        link.cursors[pull.origin] = min(pull.lo, link.cursors.get(pull.origin, pull.lo))
        self._ready[link.number] = None

    def _on_too_old(self, link: Link, answer: TooOld, reading: Reading) -> None:
        self._gaps.answered(answer.origin, link.number, reading.mono_ns)
        if answer.floor <= self._held.context.reach(answer.origin):
            return
        link.too_old[answer.origin] = answer.floor
        if self._state.questions.may_take_over(link):
            self._state.questions.take_over(link, reading, answer)
        else:
            self._sessions.open(link, reading)

    def _believe(self, link: Link, mark: tuple[int, int], reading: Reading) -> bool:
        """Check a clear mark with the drift guard, and apply it. False if it is not accepted."""
        if mark <= self._held.context.clear_mark:
            return True
        judged = self._held.clock.judge(mark[0], reading.wall_ms)
        if judged is Guard.REJECT:
            self._counts["rejected"] += 1
            if self._compared(link, reading):
                raise PeerFault(f"a clear {stamp_ms(mark[0]) - reading.wall_ms} ms ahead")
            return False
        if judged is Guard.PARK:
            self._counts["parked"] += 1
            return False
        if self._held.raise_clear_mark(mark):
            self._sessions.interrupt()
        return True

    def _compared(self, link: Link, reading: Reading) -> bool:
        """Whether there was time to compare clocks on this link. Before that, the own clock may be the wrong one.

        Two wrong clocks had moved a replica back by a day. It then broke each link to correct peers at their first
        message, and never learned the time (kitchen-sink, seed 50664).
        """
        line = self._members.known[link.hello.origin].line
        heard = line is not None and line.since_ns >= link.start_ns
        return heard or reading.mono_ns - link.start_ns >= self._tuning.silent_ms * _MS
