"""Checks F5: forgetting a write early must not let an older one take its place."""

from __future__ import annotations

from crdtcache.core.entry import AS_OF, GHOST, LIVE, STATE
from crdtcache.core.replica import Replica
from sim.checks import losses
from sim.checks.base import Check, text_of

__all__ = ["NoOlderWrite"]


class NoOlderWrite(Check):
    """I22: a process that has forgotten a write early holds no older value of that key afterwards.

    Exceptions: F5 refuses no write from before the start of the process, and such a write lets later ones in. It
    refuses no part of a counter either.
    """

    name = "I22"

    def sample(self) -> None:
        """Compare what each replica has forgotten with what it holds."""
        oracle = self.world.oracle
        for node in self.world.nodes:
            if not isinstance(node.replica, Replica):
                continue
            held = node.replica.map
            for version, as_of in losses.forgotten(held).items():
                write = oracle.by_version.get(version)
                entry = held.table.entries.get(write.key) if write is not None else None
                if write is None or entry is None or entry[STATE] not in (LIVE, GHOST) or entry[AS_OF] >= as_of:
                    continue
                writes = oracle.writes.get(write.key, ())
                if not any(each.version[0] <= held.horizon.born or oracle.counts(each.version) for each in writes):
                    text = f"holds {text_of(entry[:2])}, and has forgotten the newer {text_of(version)}"
                    raise self.fail(text, node=node.index, key=write.key)
