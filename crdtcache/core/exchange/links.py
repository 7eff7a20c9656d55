"""The state of one connection: the cursors of what was sent, the rows that the peer has told, and the session.

Decision: the state of a slow peer is one number per origin (the cursor), not a queue of entries.
"""

from __future__ import annotations

from collections import deque

from crdtcache.core.entry import Key
from crdtcache.core.exchange.pace import Pace
from crdtcache.core.exchange.session import Session
from crdtcache.core.exchange.topology import Tell
from crdtcache.core.map.partial import MOST_ASKED
from crdtcache.core.members.connection import Connection
from crdtcache.core.messages import Fetch, Hello, Part, Question, Row

__all__ = ["Link"]

_GIVEN_UP_MS = 2_000  # without a request for another part
_MOST_TAKEN = 1_024  # values that a peer is noted to fetch at once


class Link(Connection):
    """One connection to a member: its cursors, its pending messages, and when it was last heard."""

    __slots__ = (
        "age_ms",
        "aged_ns",
        "asks",
        "better",
        "came_ns",
        "carries",
        "compared",
        "cursors",
        "differ_ns",
        "due_rows",
        "entries",
        "fetches",
        "incomplete",
        "lacks_own",
        "leaves",
        "lost",
        "met",
        "opens",
        "opens_ns",
        "pace",
        "prune_mark",
        "questions",
        "requested",
        "requests",
        "retry_ns",
        "roots",
        "rows",
        "said",
        "session",
        "signed",
        "signed_ns",
        "takes",
        "their_ms",
        "told",
        "told_ns",
        "too_old",
    )

    def __init__(self, number: int, hello: Hello, now_ns: int, *, our_dial: bool) -> None:
        super().__init__(number, hello, now_ns, our_dial=our_dial)
        self.told_ns = 0  # when a context message was last sent
        self.age_ms: int | None = None  # the least (own ms - peer's ms) of all frames on this link
        self.aged_ns = now_ns  # when that frame came
        self.their_ms = 0  # the peer's monotonic time in its last frame
        self.came_ns = 0  # when that frame came
        self.better: dict[Key, None] = {}  # keys whose current entries are sent after `control`, looked up late
        self.lacks_own = False  # the peer lacks own writes that the log of this replica, a partial one, no longer has
        self.leaves = False  # the peer hands over what it has, and will leave
        self.lost: dict[int, int] = {}  # origin -> its last write, of gaps beyond all logs that the peer was told of
        self.cursors: dict[int, int] = {}  # origin -> up to which stamp its log was sent on this link
        self.carries: Tell | None = None  # how the peer gets own writes; None: from another member
        self.entries: dict[int, bool] = {}  # origin -> whether the peer acts as its entry node
        self.asks: dict[int, None] = {}  # origins that wait for the peer's row; the next slice requests it
        self.due_rows: dict[int, None] = {}  # origins with a row to be sent to the peer
        self.fetches: dict[Key, None] = {}  # values of which parts are requested on this link, in this order
        self.pace = Pace()  # of these requests
        # Of the peer, and whether this replica is behind. If there are too many, the first ones get no answer.
        self.questions: deque[tuple[Question, bool]] = deque(maxlen=MOST_ASKED)
        self.requests: deque[Fetch | Part] = deque()  # of the peer, to be answered now; or the answers
        self.requested = 0  # the same, and those that wait until the part is here
        self.takes: dict[Key, tuple[tuple[int, int], int]] = {}  # values that it fetches here: version, when
        # `rows`: origin -> the peer's frontier, as last heard. `said`: origin -> the own frontier, as last told in a
        # context message. Origins that never wrote are left out: a thousand idle members would take 100 kB on each
        # link.
        self.rows: dict[int, int] = {}
        self.said: dict[int, int] = {}
        self.signed = 0  # the last own write that a keepalive has told
        self.signed_ns = 0  # when that was
        self.told = 0  # the peer's own stamp when it last told all that it had accounted for
        self.met = 0  # the number of the last member that was named in a context message
        self.prune_mark = 0  # that of the peer, as last heard
        self.too_old: dict[int, int] = {}  # origins for which the peer's log could not answer a pull -> its floor
        self.session: Session | None = None
        self.retry_ns = 0  # no OPEN is sent before this
        self.opens = 0  # received from the peer since `opens_ns`, or since a session that moved entries
        self.opens_ns = now_ns
        self.compared = 0  # sessions that compared the whole maps and left no difference
        self.incomplete = 0  # sessions in a row that were not complete
        self.roots = (0, 0)  # the own digest and that of the peer, at its last context message
        self.differ_ns = now_ns  # since when both have been unchanged

    def heard(self, row: Row) -> None:
        """Note how far the peer has accounted for one origin."""
        origin, last, now = row
        if last or origin in self.rows or origin == self.hello.origin:
            self.rows[origin] = now

    def note_request(self, fetch: Fetch) -> None:
        """Note that the peer requests a part of a value. With length 0 it says that it has the whole."""
        self.takes.pop(fetch.key, None)
        if fetch.length:
            self.takes[fetch.key] = fetch[1:3], self.their_ms
        if len(self.takes) > _MOST_TAKEN:
            del self.takes[next(iter(self.takes))]

    def is_taking(self, origin: int, upto: int) -> bool:
        """Whether the peer is fetching a value that `origin` wrote until `upto`. One that it gave up does not count."""
        since_ms = self.their_ms - _GIVEN_UP_MS
        return any(asked_ms > since_ms and by == origin and at <= upto for (at, by), asked_ms in self.takes.values())

    def brought(self, origin: int, lo: int, hi: int, *, whole: bool) -> None:
        """Note that the peer has sent the slice `(lo, hi]` of an origin. `whole`: no item of it was left out here."""
        if hi > self.rows.get(origin, 0):
            self.rows[origin] = hi
        offered = self.offered(origin)
        if offered and lo <= offered < hi:
            if whole:
                self.too_old[origin] = hi
            else:  # the next pull begins at the own frontier again, so the peer offers all that it holds
                del self.too_old[origin]

    def offered(self, origin: int) -> int:
        """The stamp up to which a partial peer has offered what it still holds of `origin`; 0: it has not."""
        return self.too_old.get(origin, 0) if self.hello.partial else 0

    @property
    def goes_on(self) -> bool:
        """Whether there may be more to send without new writes: for a session, or for a pull."""
        return self.session is not None or len(self.cursors) > (self.carries in (Tell.COPY, Tell.ENTRY))

    @property
    def waits(self) -> bool:
        """Whether something other than own writes is to be sent."""
        waiting = self.control or self.better or self.due_rows or self.asks or self.requests or self.questions
        return bool(waiting) or self.goes_on
