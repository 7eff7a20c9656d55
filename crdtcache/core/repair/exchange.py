"""The steps by which two replicas become equal: they compare checksum trees (digests), then send what differs.

This is one repair, a run of anti-entropy over one link.

    ASKED       OPEN was sent.
    COMPARING   The sides take turns. In its turn a side sends, for each node of the digest that differs, the sums of
                its children (NODES), or all entries below it where they are few (LIST), then what it lacks of what
                was listed (WANT), and TURN. A turn without NODES and LIST is the last one.
    OFFERING    Both sides offer what they found the other to lack, in windows, a few unanswered at a time.

If one side has less than a quarter of the other's entries below a node, nothing is listed there. Both sides offer all
their entries below it. So one repair bootstraps a joiner. The most recently used values go first, the others in the
order of the tree. If the link is cut, the branches that were sent before are nearly equal, and the next repair sends
little of them. If the entries take half of either side's limit, all values go first, because the joiner needs their
order, by the rule "inherited order" (V3).
Refused: a sixteenth instead of a quarter. During a cut, the joiner receives enough new writes in every branch to have
it listed. (1e6 entries then take 183 s, and 40 s without a cut.)

The map may change during a repair, because changes are pushed as well and the rules of offers make the order
irrelevant. Once every window is answered, neither side shows a value that the other knows to be removed. Only then are
frontiers adopted, by the rule "repair" (C3). The digest omits tombstones, so these are offered apart: an adopted
frontier may cover a delete whose value is still on its way, or a write that another node has deleted since. That would
break the invariants "no resurrection" (I3) and "coverage" (I6).

Decision: the sides take turns. So both know when there is nothing more to compare, without counting messages in flight.
A repair holds no copy of the map, and a slow peer costs nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator
from enum import IntEnum
from itertools import chain, filterfalse, islice

from crdtcache.core.entry import DEAD, GHOST, ORIGIN, STAMP, STATE, Entry, Key
from crdtcache.core.map.forgotten_horizon import Piece
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.core.members.control_link import PeerFault
from crdtcache.core.repair.answers import Answers, offer_of
from crdtcache.core.table.budget import Budget
from crdtcache.core.table.merkle_digest import LEAF, ROOT
from crdtcache.core.value_bytes import wire_size
from crdtcache.core.wire import messages as wire
from crdtcache.core.wire.messages import List, Message, Nodes, Turn, Want

# If one side has less than 1/_SHARE of the other's entries in a branch of the digest, both offer the whole branch.
# Comparing lists of its keys first would save little.
_SHARE = 4
_WIDE = 256  # the root of a large map is sent with this many descendants, which covers two levels at once


class Comparison:
    """Walks down two replicas' checksum trees in turns with the peer, to find the entries that this side must send.

    The results are single keys (`found`), and branches of the digest tree whose entries are all offered without further
    comparison (`streams`).
    """

    def __init__(self, number: int, lwwmap: LWWMap, *, opener: bool, weighted: bool) -> None:
        self._number, self._table, self._tuning = number, lwwmap.table, lwwmap.tuning
        self._weighted = weighted  # whether the peer compares weighted sums, too
        self.our_turn = not opener
        # True if this repair cannot cover everything: too much differs, or another peer sent entries too late to be
        # offered. No frontiers are adopted then.
        self.limited = False
        self._below: deque[int] = deque()  # digest nodes whose children's sums are to be sent
        self._leaves: deque[int] = deque()  # digest nodes whose entries are to be listed
        # The digest nodes whose sums we sent; the peer may answer only these.
        self._sent: dict[int, None] = {ROOT: None} if opener else {}
        self._their_lists = 0  # the number of digest nodes that the peer has listed
        # The number of digest branches whose entries either side lists or offers in full. `session_leaves` limits it.
        self._listing = 0
        # The estimated number of differing leaves below the nodes of this turn. With `_listing`, it counts against
        # `session_leaves`.
        self._charged = 0
        self._wanted: deque[Key] = deque()
        self.streams: dict[int, None] = {}
        # The branches in `streams` that our next TURN must name, so that the peer offers all its entries there too.
        self._unannounced: list[int] = []
        self._spoke = False  # whether NODES or LIST was sent in this turn; if not, the comparison ends
        # The keys to offer, each with the version that the peer stores, if that is known.
        self.found: dict[Key, tuple[int, int] | None] = {}

    def compare(self, message: Nodes) -> None:
        """Take in the sums of the peer. Branches that differ are examined in the next turn."""
        self._answering(message.nodes)
        fan = len(message.counts) // max(1, len(message.nodes))
        for i, (total, count) in enumerate(zip(message.sums, message.counts, strict=True)):
            self.compare_node(message.nodes[i // fan] * fan + i % fan, total, count)

    def compare_node(self, node: int, total: int, count: int) -> None:
        """Compare a node of the digest tree with the peer's sum (`total`) and number of entries (`count`) for it.

        If the sums differ, plan the next step: compare the node's children, list the versions below it if they are few,
        or offer all entries below it if one side has far fewer.
        """
        own_total, own_count = self._table.digest.node(node, self._weighted)
        if own_total == total:
            return
        few, many = sorted((own_count, count))
        streamed = few * _SHARE < many
        if not streamed and many > self._tuning.list_entries and node < LEAF:
            # Estimate the number of differing leaves below this node from the difference of the counts.
            charge = min(16, max(1, many - few))
            if self._within(charge):
                self._charged += charge
                self._below.append(node)
        elif self._within(1):
            self._listing += 1
            if streamed or many > 16 * self._tuning.list_entries:
                self.streams[node] = None
                self._unannounced.append(node)
            else:
                self._leaves.append(node)

    def _within(self, more: int) -> bool:
        fits = self._listing + self._charged + more <= self._tuning.session_leaves
        # A branch beyond the limit is left to a later repair. The branches accepted before it are still compared.
        self.limited = self.limited or not fits
        return fits

    def _answering(self, nodes: tuple[int, ...]) -> None:
        """Check that the peer was sent the sums of these nodes, and has not answered them yet.

        Without this check, a message of one kilobyte that repeats the root kept a replica busy for a minute.
        """
        for node in nodes:
            if node not in self._sent:
                raise PeerFault(f"node {node} of the digest where it was not asked for")
        for node in nodes:
            del self._sent[node]

    def stream_all(self) -> None:
        """Let both sides offer all their entries, because their sums cannot be compared."""
        self.streams[ROOT] = None
        self._unannounced.append(ROOT)

    def listed(self, nodes: tuple[int, ...], keys: dict[Key, Entry]) -> None:
        """Mark for offering our entries below the digest `nodes` that are missing from the peer's list, `keys`."""
        self._answering(nodes)
        self._listing += len(nodes)
        self._their_lists += len(nodes)
        if self._their_lists > self._tuning.session_leaves:
            self.limited = True  # the peer has listed more than allowed; a later repair does the rest
            return
        for node in nodes:
            for group in self._table.digest.keys_below(node):
                self.find([key for key in group if key not in keys])

    def want(self, key: Key) -> None:
        """Queue a request for an entry that the peer has listed, and that this replica lacks."""
        if self._notes():
            self._wanted.append(key)

    def find(self, keys: list[Key], version: tuple[int, int] | None = None) -> None:
        """Mark `keys` to be offered to the peer. `version` is the one that the peer stores, if that is known."""
        if self._notes():
            self.found.update((key, version) for key in keys)

    def _notes(self) -> bool:
        """Whether there is room to note more keys to offer or to request. If not, mark the repair as `limited`.

        The limit is the most keys that two correct sides can list, so that a faulty peer cannot fill our memory.
        """
        most = 2 * self._tuning.session_leaves * 16 * self._tuning.list_entries
        full = len(self.found) + len(self._wanted) >= most
        self.limited = self.limited or full
        return not full

    def turn(self, message: Turn) -> None:
        """Take over the turn from the peer, and note the branches of which it wants all entries exchanged."""
        self._answering(message.streams)
        self.streams |= dict.fromkeys(message.streams)
        self._sent = {}
        self.our_turn = True

    def next_message(self, budget: int) -> Message:
        """The next message of our turn in the comparison: NODES, LIST or WANT, and finally TURN."""
        if self._below:
            return self._next_nodes(budget)
        if self._leaves:
            return self._next_list(budget)
        if self._wanted:
            return self._next_want(budget)
        return self._end_turn()

    def _next_nodes(self, budget: int) -> Nodes:
        """The sums of the children of the next nodes that differ."""
        is_wide = self._below[0] == ROOT and len(self._table.entries) > _WIDE * self._tuning.list_entries
        fan = _WIDE if is_wide else 16
        fitting = max(1, budget // (12 * fan))
        nodes = [self._below.popleft() for _ in range(min(len(self._below), fitting))]
        children = [node * fan + i for node in nodes for i in range(fan)]
        sums, counts = zip(*[self._table.digest.node(child, self._weighted) for child in children], strict=True)
        self._spoke = True
        self._sent |= dict.fromkeys(children)
        return Nodes(self._number, tuple(nodes), sums, counts)

    def _next_list(self, budget: int) -> List:
        """The entries, without their values, below the next nodes that have only a few."""
        nodes = []
        entries = []
        size = 0
        while self._leaves and size < budget // 2:
            node = self._leaves.popleft()
            nodes.append(node)
            for key in chain.from_iterable(self._table.digest.keys_below(node)):
                entry = self._table.entries[key]
                if entry[STATE] != DEAD:
                    entry = (*entry[:STATE], GHOST, None)
                entries.append((key, entry))
                size += 32 + wire_size(key)
        self._spoke = True
        return List(self._number, tuple(nodes), entries)

    def _next_want(self, budget: int) -> Want:
        """The next keys that the peer has listed, and whose entries are lacking here."""
        keys = []
        size = 0
        while self._wanted and size < budget // 2:
            key = self._wanted.popleft()
            keys.append(key)
            size += 3 + wire_size(key)
        return Want(self._number, keys)

    def _end_turn(self) -> Turn:
        """Give the turn to the peer. It is the last one if this side has sent neither sums nor lists in it."""
        turn = Turn(self._number, tuple(self._unannounced), not self._spoke)
        self.our_turn = False
        self._unannounced = []
        self._charged = 0
        self._spoke = False
        return turn


class RepairPhase(IntEnum):
    """How far a repair between two replicas is: requested, comparing checksums, or sending the entries that differ."""

    ASKED = 0
    COMPARING = 1
    OFFERING = 2


EXPECTED: dict[RepairPhase, tuple[type[wire.RepairMessage], ...]] = {
    RepairPhase.ASKED: (wire.Ready, wire.Equal, wire.Busy),
    RepairPhase.COMPARING: (wire.Ready, wire.Nodes, wire.List, wire.Want, wire.Turn, wire.Busy),
    RepairPhase.OFFERING: (wire.Ready, wire.Offer, wire.Forgotten, wire.Answered, wire.End, wire.Busy),
}
"""The messages that each phase expects. Others belong to an earlier repair and are ignored."""

# The most keys in one dict of sent keys. Resizing or freeing a dict of a million would hold the lock for about 100 ms.
_MOST_IN_DICT = 80_000
_FIRST = 64  # 1/_FIRST of a map is sent to a joiner first: the entries that were used last
_FILLING = 4  # a bootstrap keeps this many times more offers in flight, though they may delay new writes
_FILLING_PACED = 64  # the same between regions, where the link's window bounds that delay: 16 MB in a round trip
# After scanning this many entries, send a batch of offers even if it is empty. That ends the call, so a long scan does
# not hold the node's lock.
_SCANNED = 4_096


def needs_order(budget: Budget, their_max_bytes: int) -> bool:
    """Whether a joiner may soon have to evict values, and therefore must get them all in their order of use.

    Rule: "inherited order" (V3).

    `their_max_bytes` is the joiner's memory limit, or 0 if it reports none.
    """
    return budget.is_filled(1 / 2) or 0 < their_max_bytes <= 2 * budget.bytes


class Windows:
    """Flow control for the entries that one side sends in a repair: which batches are sent, and which unanswered.

    A window is one numbered OFFER message, which the peer must answer.
    """

    def __init__(self) -> None:
        self.source: Iterator[list[Key]] | None = None
        self.rest: list[Key] = []  # keys that did not fit into the last window
        # Whether this process has read or written the values now being offered. A joiner evicts such values last.
        # Rule: "inherited order" (V3).
        self.used = False
        self.last = 0  # the number of the last window
        # The numbers of unanswered windows; a count would fail if an answer came twice.
        self.unanswered: dict[int, None] = {}
        self.ended = False  # whether END was sent, which says that this side has nothing more to offer


class Repair:
    """One side of one anti-entropy exchange with a peer, from the comparison of checksums to the last sent entry.

    `frontiers` are the peer's, as of its first message.
    """

    def __init__(
        self, number: int, own: wire.Ready, lwwmap: LWWMap, peer: wire.Hello, *, opener: bool, now_ns: int
    ) -> None:
        self.number = number
        self._map = lwwmap
        self.own = own  # our READY message, with our frontiers at the start of the repair
        self.opener = opener
        self._their_max_bytes = peer.max_bytes
        self.phase = RepairPhase.ASKED
        self.frontiers: list[wire.Frontier] | None = None
        self.prune_point = 0  # the peer's prune point, as of its first message
        self._known: dict[int, int] = {}  # the peer's frontier of each origin at the start of the repair
        self._theirs: tuple[int, ...] = ()  # the origins whose frontiers the peer will adopt from us at the end
        self.size = 0  # entries that the peer stored when it began
        self.active_ns = now_ns
        self.complete = True  # False once an entry could not be applied; no frontiers are adopted then
        self.bootstrapping = False  # this side stores much less than the peer, and is being bootstrapped
        self.moved = 0  # the number of entries that both sides have offered
        self.sent_bytes = 0
        self.their_end = False
        self.comparison = Comparison(number, lwwmap, opener=opener, weighted=peer.weighted_sums)
        self.windows = Windows()
        self.answers = Answers()
        self.horizon: Iterator[Piece] = iter(())  # the pieces of our horizon (F5), which the peer gets after the offers
        self.inherited = 0  # the first hash range of the peer's horizon that has not been received yet

    # ---- comparing ------------------------------------------------------------------------------------------------

    def agree(self, adopts: tuple[int, ...]) -> None:
        """Both sides want the repair: queue READY, with the origins whose frontiers are adopted here at its end."""
        self.own = self.own._replace(adopts=adopts)
        self.answers.send(self.own)
        self.phase = RepairPhase.COMPARING

    def begin(self, ready: wire.Ready) -> None:
        """Store the frontiers and the prune point of the peer's READY, which may be adopted when the repair ends.

        Everything that the peer sends afterwards is at least as new as these frontiers.
        """
        self.frontiers, self._theirs, self.size = ready.frontiers, ready.adopts, max(self.size, ready.size)
        self.prune_point = ready.prune_point
        self._known = {origin: now for origin, _, now in ready.frontiers}
        early, self.comparison.found = list(self.comparison.found), {}
        self.brought(early)

    def brought(self, keys: Iterable[Key]) -> None:
        """Note that a third node has sent us new entries of these keys since this repair (C3) began.

        This repair's peer may know that such a value was deleted, and the frontiers to be adopted may cover that
        delete. So the value is offered to the peer. After the offers have begun it is too late: the repair is
        repeated.
        """
        if self.frontiers is None:
            # `begin` checks these keys when the peer's frontiers arrive.
            self.comparison.found.update(dict.fromkeys(keys))
        elif self.own.adopts or self.prune_point > self.own.prune_point:
            for key in keys:
                entry = self._map.table.entries.get(key)
                if entry is None or entry[STATE] == DEAD or not self._knows(entry):
                    continue
                if self.windows.source is None:
                    self.comparison.find([key])
                else:
                    self.comparison.limited = True

    def _knows(self, entry: Entry) -> bool:
        """Whether the peer had accounted for this version when it sent its first message."""
        return entry[STAMP] <= self._known.get(entry[ORIGIN], self.prune_point)

    def turn(self, message: wire.Turn) -> None:
        """The peer's turn has ended. After the last turn, both sides begin to offer."""
        self.comparison.turn(message)
        if message.last:
            self._offering()

    # ---- offering -------------------------------------------------------------------------------------------------

    def _offering(self) -> None:
        self.phase = RepairPhase.OFFERING
        wide = any(node < LEAF >> 4 for node in self.comparison.streams)
        self.bootstrapping = wide and len(self._map.table.entries) < self.size

    def answered(self, window: int, complete: bool) -> None:
        """Record the peer's answer to one window of our offers. `complete` says that it could apply them all."""
        self.windows.unanswered.pop(window, None)
        self.complete = self.complete and complete

    @property
    def done(self) -> bool:
        """Both sides offered all, and everything is answered and sent."""
        return self.windows.ended and self.their_end and not self.windows.unanswered and not self.answers

    def cost_a_scan(self, message: wire.Message) -> bool:
        """Whether `message` is an empty offer that took a long scan of a large map to produce.

        The caller then stops filling the frame, because several scans in one call would hold the lock for too long.
        """
        return isinstance(message, wire.Offer) and not message.entries and len(self._map.table.entries) > _SCANNED

    def next_message(self, budget: int, *, is_paced: bool = False) -> wire.Message | None:
        """The next message, of at most about `budget` bytes; None while waiting for the peer.

        `is_paced`: the link itself limits the bytes in flight, by its window (X1).
        """
        if self.answers:
            return self.answers.take(self.number, self._map, budget)
        if self.phase is RepairPhase.COMPARING and self.comparison.our_turn:
            message = self.comparison.next_message(budget)
            if isinstance(message, wire.Turn) and message.last:
                self._offering()
            return message
        if self.phase is RepairPhase.OFFERING and self.frontiers is not None:
            return self._window_of_offers(budget, _FILLING_PACED if is_paced else _FILLING)
        return None

    def _window_of_offers(self, budget: int, filling: int) -> wire.Message | None:
        lwwmap, windows, found = self._map, self.windows, self.comparison.found
        most = lwwmap.tuning.windows_in_flight * (filling if ROOT in self.comparison.streams else 1)
        if windows.ended or len(windows.unanswered) >= most:
            return None
        if windows.source is None:
            windows.source = self._to_offer()
        keys: list[Key] | None = windows.rest or next(windows.source, None)
        if keys is None and not self.comparison.limited and (piece := next(self.horizon, None)):
            return wire.Forgotten(
                self.number, piece.size, piece.base, tuple(piece.gaps), tuple(piece.offsets), tuple(piece.filters)
            )
        windows.last += 1
        windows.unanswered[windows.last] = None
        if keys is None:
            windows.ended = True
            return wire.End(self.number, windows.last, self.comparison.limited)
        self.answers.collected(keys, found, lwwmap)
        offer, windows.rest = offer_of(self.number, windows.last, keys, lwwmap, budget, found)
        self.moved += len(offer.entries)
        return offer._replace(used=True) if windows.used else offer

    def _to_offer(self) -> Iterator[list[Key]]:
        """The keys to offer, in batches.

        First come those found to differ, up to the repair's limit. Tombstones follow if the peer adopts our frontiers,
        and then all keys of the digest branches that are exchanged in full.
        """
        found, most = iter(sorted(self.comparison.found, key=self._may_be_collected)), self._map.tuning.window_entries
        while batch := list(islice(found, most)):
            yield batch  # before the limit is checked, so that each repair makes progress
            if self.sent_bytes > self._map.tuning.session_bytes:
                self.comparison.limited = self.comparison.limited or next(found, None) is not None
                break
        yield from self._dead()
        first: list[dict[Key, None]] = [{}]
        if ROOT in self.comparison.streams:
            yield from self._by_use(first)
        batch, scanned = [], 0
        for node in self.comparison.streams:
            for keys in self._map.table.digest.keys_below(node):
                unsent: Iterable[Key] = keys
                for sent in first:
                    unsent = filterfalse(sent.__contains__, unsent)
                batch += unsent
                # Count the lookups, which are the real cost of the scan: each key is checked against each dict of sent
                # keys.
                scanned += len(keys) * len(first)
                # Yield even an empty batch after a long scan. In a full cache, `_by_use` has already sent most keys.
                if (batch and len(batch) >= most // 2) or scanned >= _SCANNED:
                    yield batch
                    batch, scanned = [], 0
        if batch:
            yield batch
        # Free the dicts of sent keys one per call. Freeing them all at once would hold the node's lock for too long.
        while len(first) > 1:
            first.pop().clear()
            yield []

    def _may_be_collected(self, key: Key) -> bool:
        """Whether `key` has a tombstone here, and the peer has listed no version of it.

        The peer may have collected that tombstone already. Sending it does not bring the digests closer, so such keys
        are offered last, in case the repair reaches its limit.
        """
        entry = self._map.table.entries.get(key)
        return entry is not None and entry[STATE] == DEAD and self.comparison.found[key] is None

    def _by_use(self, sent: list[dict[Key, None]]) -> Iterator[list[Key]]:
        """The values that a joiner gets first, the most recently used first. Their keys are added to `sent`."""
        table, most = self._map.table, self._map.tuning.window_entries
        yield from self._used_sessions(sent)
        sent_sessions = [each for each in sent if each]
        if needs_order(table.budget, self._their_max_bytes):
            keys = table.snapshot(by_use=True, latest_first=True)
        else:
            keys = iter(table.recent(len(table.entries) // _FIRST))
        while batch := list(islice(keys, most)):
            for each in sent_sessions:
                batch = list(filterfalse(each.__contains__, batch))
            _note_sent(sent, batch)
            used, unused = list(filter(table.is_used, batch)), list(filterfalse(table.is_used, batch))
            if used:
                yield from self._as_used(used)
            if unused or not used:  # an empty batch ends a long step
                yield unused

    def _used_sessions(self, sent: list[dict[Key, None]]) -> Iterator[list[Key]]:
        """A joiner must learn of all used sessions (V6), also while there is room. Their keys are added to `sent`."""
        sessions = iter(self._map.table.used_sessions())
        while batch := list(islice(sessions, self._map.tuning.window_entries)):
            _note_sent(sent, batch)
            yield from self._as_used(batch)

    def _as_used(self, keys: list[Key]) -> Iterator[list[Key]]:
        self.windows.used = True
        yield keys
        self.windows.used = False

    def _dead(self) -> Iterator[list[Key]]:
        """Yield, in batches, the keys of the tombstones that the peer has not accounted for.

        They are needed only if the peer will adopt our frontiers, which would cover these deletes. The comparison does
        not find them, because the digest omits tombstones.
        """
        if not self._theirs or ROOT in self.comparison.streams:
            return
        dead = iter(list(self._map.tombstones))
        entries, most = self._map.table.entries, self._map.tuning.window_entries
        while scanned := list(islice(dead, _SCANNED)):
            batch = []
            for key in scanned:
                entry = entries.get(key)
                if entry is not None and entry[STATE] == DEAD and not self._knows(entry):
                    batch.append(key)
            for start in range(0, max(1, len(batch)), most):
                yield batch[start : start + most]


def _note_sent(sent: list[dict[Key, None]], keys: list[Key]) -> None:
    if len(sent[-1]) >= _MOST_IN_DICT:
        sent.append({})
    sent[-1].update(dict.fromkeys(keys))
