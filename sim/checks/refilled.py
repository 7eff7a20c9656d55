"""The check of E9: values that came without their write are fetched while there is room."""

from __future__ import annotations

from crdtcache.core.entry import GHOST, LIVE, STAMP, STATE, VALUE, Key
from crdtcache.core.outcome import Change
from sim.checks.base import Check, Watched
from sim.checks.losses import is_unrecorded
from sim.engine.adapter import SimNode

__all__ = ["Refilled"]


class Refilled(Check):
    """E9: in the end, a node with room holds the values that another one has, but for those that it evicted itself.

    It may also have asked for a value at a moment when no member had it in memory, or still be asking for one after the
    other: with little room, few are asked for at once.
    """

    name = "E9"

    def __init__(self, world: Watched) -> None:
        super().__init__(world)
        self._evicted: set[tuple[int, int, Key, int]] = set()
        self._lacking: dict[int, int] = {}  # node -> how many values it had not asked for when all agreed

    def changed(self, node: SimNode, change: Change) -> None:
        """Note what a process evicts."""
        if change.kind == "evicted":
            self._evicted.add((node.index, node.process, change.key, change.entry[STAMP]))

    def converged(self) -> None:
        """Note how far each node has come."""
        self._lacking = {node.index: len(node.full.map.journal.lacking) for node in self.world.nodes if node.full}

    def final(self) -> None:
        """Check the full nodes that can communicate."""
        nodes = [self.world.nodes[index] for index in self.world.core]
        full = [(node, node.full) for node in nodes if node.full is not None]
        for node, replica in full:
            # A node that does not listen does not tell what it evicts.
            if not replica.table.budget.has_room(0) or not node.machine.listening:
                continue
            if 0 < len(replica.map.journal.lacking) < self._lacking.get(node.index, 0):
                continue
            for key, entry in replica.table.entries.items():
                own = (node.index, node.process, key, entry[STAMP]) in self._evicted or is_unrecorded(key)
                if entry[STATE] != GHOST or own or entry[VALUE].__class__ is tuple or key in replica.map.journal.missed:
                    continue
                for other, holder in full:
                    theirs = holder.table.entries.get(key)
                    if theirs is not None and theirs[:2] == entry[:2] and theirs[STATE] == LIVE:
                        text = f"has room, and lacks a value that n{other.index} has"
                        raise self.fail(text, node=node.index, key=key)
