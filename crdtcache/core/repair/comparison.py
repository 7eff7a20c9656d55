"""The first phase of a `session`: both sides descend the tree of the digest, turn by turn, to find what differs."""

from __future__ import annotations

from collections import deque

from crdtcache.core.entry import DEAD, GHOST, STATE, Entry, Key
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.core.members.connection import PeerFault
from crdtcache.core.table.digest import LEAF, ROOT
from crdtcache.core.value_bytes import wire_size
from crdtcache.core.wire.messages import List, Message, Nodes, Turn, Want

__all__ = ["Comparison"]

_SHARE = 4  # if one side stores less than 1/_SHARE of the other's entries, nothing is listed
_WIDE = 256  # children in a message about a node with many entries below it: two levels at once


class Comparison:
    """One side of the comparison. Its result is `found`, and the `streams`: nodes below which everything is offered."""

    def __init__(self, number: int, lwwmap: LWWMap, *, opener: bool) -> None:
        self._number, self._table, self._tuning = number, lwwmap.table, lwwmap.tuning
        self.our_turn = not opener
        self.limited = False  # the session does not settle all: more differs than fits, or something came beside it
        self._below: deque[int] = deque()  # nodes of which the peer is to see the children
        self._leaves: deque[int] = deque()  # nodes to be listed
        self._sent: dict[int, None] = {ROOT: None} if opener else {}  # nodes that the peer has sums of, and may answer
        self._their_lists = 0  # nodes listed by the peer
        self._listing = 0  # nodes listed or streamed, by both
        self._charged = 0  # leaves that the nodes of this turn are expected to differ in
        self._wanted: deque[Key] = deque()
        self.streams: dict[int, None] = {}
        self._unannounced: list[int] = []  # the streams that are not yet announced to the peer
        self._spoke = False  # NODES or LIST was sent in this turn
        self.found: dict[Key, tuple[int, int] | None] = {}  # to be offered; the version that the peer stores, if known

    def compare(self, message: Nodes) -> None:
        """Take in the sums of the peer. Branches that differ are examined in the next turn."""
        self._answering(message.nodes)
        fan = len(message.counts) // max(1, len(message.nodes))
        for i, (total, count) in enumerate(zip(message.sums, message.counts, strict=True)):
            self.compare_node(message.nodes[i // fan] * fan + i % fan, total, count)

    def compare_node(self, node: int, total: int, count: int) -> None:
        """The peer has `count` entries below `node`, and the visible ones sum up to `total`."""
        own_total, own_count = self._table.digest.node(node)
        if own_total == total:
            return
        few, many = sorted((own_count, count))
        streamed = few * _SHARE < many
        if not streamed and many > self._tuning.list_entries and node < LEAF:
            # At least as many leaves differ below as the counts do.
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
        self.limited = self.limited or not fits  # the branches that did fit are followed to their leaves all the same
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
        """The peer has listed its entries below `nodes`: offer what is not in it."""
        self._answering(nodes)
        self._listing += len(nodes)
        self._their_lists += len(nodes)
        if self._their_lists > self._tuning.session_leaves:
            self.limited = True  # more than the peer may list: it comes again
            return
        for node in nodes:
            for group in self._table.digest.keys_below(node):
                self.find([key for key in group if key not in keys])

    def want(self, key: Key) -> None:
        """The peer has listed an entry that is not accounted for here."""
        if self._notes():
            self._wanted.append(key)

    def find(self, keys: list[Key], version: tuple[int, int] | None = None) -> None:
        """The peer lacks these entries. It stores `version`, which is older or has an older expiry stamp."""
        if self._notes():
            self.found.update((key, version) for key in keys)

    def _notes(self) -> bool:
        """Whether more keys can be noted. The limit is what both sides may list, whatever the peer sends."""
        most = 2 * self._tuning.session_leaves * 16 * self._tuning.list_entries
        full = len(self.found) + len(self._wanted) >= most
        self.limited = self.limited or full
        return not full

    def turn(self, message: Turn) -> None:
        """The turn of the peer has ended."""
        self._answering(message.streams)
        self.streams |= dict.fromkeys(message.streams)
        self._sent = {}
        self.our_turn = True

    def next_message(self, budget: int) -> Message:
        """The next message of our turn."""
        digest = self._table.digest
        if self._below:
            wide = self._below[0] == ROOT and len(self._table.entries) > _WIDE * self._tuning.list_entries
            fan = _WIDE if wide else 16
            nodes = [self._below.popleft() for _ in range(min(len(self._below), max(1, budget // (12 * fan))))]
            sums = [digest.node(node * fan + i) for node in nodes for i in range(fan)]
            self._spoke = True
            self._sent |= dict.fromkeys(node * fan + i for node in nodes for i in range(fan))
            return Nodes(self._number, tuple(nodes), tuple(s for s, _ in sums), tuple(count for _, count in sums))
        if self._leaves:
            nodes, entries, size = [], [], 0
            while self._leaves and size < budget // 2:
                nodes.append(self._leaves.popleft())
                for key in (key for keys in digest.keys_below(nodes[-1]) for key in keys):
                    entry = self._table.entries[key]
                    entries.append((key, entry if entry[STATE] == DEAD else (*entry[:STATE], GHOST, None)))
                    size += 32 + wire_size(key)
            self._spoke = True
            return List(self._number, tuple(nodes), entries)
        if self._wanted:
            keys, size = [], 0
            while self._wanted and size < budget // 2:
                keys.append(self._wanted.popleft())
                size += 3 + wire_size(keys[-1])
            return Want(self._number, keys)
        turn = Turn(self._number, tuple(self._unannounced), not self._spoke)
        self.our_turn, self._unannounced, self._charged, self._spoke = False, [], 0, False
        return turn
