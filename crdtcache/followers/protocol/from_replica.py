"""Turns the writes of a replica into the queue of the follower that its process becomes."""

from __future__ import annotations

from crdtcache.core.clock import NEVER
from crdtcache.core.entry import EXPIRES, LOADING, ORIGIN, STAMP, STATE, TOUCH, Entry
from crdtcache.core.replica import Replica
from crdtcache.followers.protocol.messages import WRITE
from crdtcache.followers.protocol.queue import QueuedWrite

__all__ = ["confirmed_until", "unsent_writes"]


def confirmed_until(replica: Replica) -> int:
    """The stamp up to which a connected member has this replica's writes.

    Call it before the handover, which may lose the links.
    """
    acked = [replica.receipts.known_of(peer.origin) for peer in replica.report.peers() if peer.connected]
    return max([rows.get(replica.origin, 0) for rows in acked], default=0)


def unsent_writes(replica: Replica, confirmed: int = NEVER) -> list[QueuedWrite]:
    """The entries of `replica` that no other member was sent, or has `confirmed`, as the writes that made them.

    A replica that has met no member has only its own entries, and those of the processes that it was forked from.
    """
    lwwmap = replica.map
    since = min(lwwmap.sent, confirmed) if replica.members.known else 0
    found = [
        (entry[STAMP], entry[ORIGIN], key, entry if entry[TOUCH] <= entry[STAMP] else _untouched(entry))
        for key, entry in lwwmap.table.entries.items()
        if entry[STAMP] > since and entry[STATE] != LOADING
    ]
    writes = [QueuedWrite(WRITE, origin, 0, stamp, key, entry) for stamp, origin, key, entry in found]
    if lwwmap.context.clear_mark[0] > since:
        writes.append(QueuedWrite(WRITE, lwwmap.context.clear_mark[1], 0, lwwmap.context.clear_mark[0], None, None))
    if replica.members.known or lwwmap.lapses.restored:
        writes = [write for write in writes if write.origin == replica.origin]
    writes.sort(key=lambda write: write.stamp)
    last: dict[int, int] = {}
    for write in writes:
        write.lo, last[write.origin] = last.get(write.origin, since), write.stamp
        write.sent = write.stamp <= lwwmap.sent
    return writes


def _untouched(entry: Entry) -> Entry:
    """`entry` as if its write had given it the present expiry."""
    return (*entry[:2], *entry[:2], *entry[EXPIRES:])
