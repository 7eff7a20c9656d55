"""D5 and D6: forgets the entries that a clear has removed. Until then they are only hidden (`clears`)."""

from __future__ import annotations

from crdtcache.core.clock import Reading
from crdtcache.core.entry import COUNT, DEAD, EXPIRES, LIVE, LOADING, ORIGIN, STATE, Entry, Key
from crdtcache.core.map.keys import named
from crdtcache.core.map.lwwmap import LWWMap

__all__ = ["clear_step"]


def clear_step(lwwmap: LWWMap, reading: Reading) -> None:
    """Forget the next `step_entries` entries that a clear covers, and show those that survive it.

    A lookup may have missed the latter meanwhile, so a "set" event is emitted for them again.
    """
    entries, count = lwwmap.table.entries, lwwmap.tuning.step_entries
    lwwmap.hide_cleared()
    # The number that was set goes before the registers that count on: a counter gets one event.
    for key in [each for one in lwwmap.clears.upcoming(count) for each in dict.fromkeys((named(one), one))]:
        entry = entries.get(key)
        if entry is None:
            continue
        mark = lwwmap.clears.mark_of(key)
        if lwwmap.removes(key, entry):
            lwwmap.context.leave_dot(*entry[:2])  # if the clear mark does not cover it
            theirs = mark[1] != lwwmap.origin
            begun = key in lwwmap.table.sums  # restarted since the clear, and already reported
            notifies = entry[STATE] not in (DEAD, LOADING, COUNT) and key not in lwwmap.counters.veiled and not begun
            if notifies and not lwwmap.lapses.told_expired(key, entry, reading):
                lwwmap.journal.emit("deleted", key, entry, remote=theirs)
            lwwmap.replace(key, None, entry, reading, remote=theirs, silent=True)
        elif named(key) in lwwmap.counters.registers and lwwmap.counters.refresh(named(key), None, reading):
            continue
        elif _is_hidden(lwwmap, key, entry, reading):
            lwwmap.table.show(key, entry)
            lwwmap.journal.emit("set", key, entry, remote=entry[ORIGIN] != lwwmap.origin)
    del lwwmap.clears.pending[-count:]  # last: a step that an exception ended is taken again


def _is_hidden(lwwmap: LWWMap, key: Key, entry: Entry, reading: Reading) -> bool:
    """Whether a lookup should find `entry`, and does not."""
    lives = entry[STATE] == LIVE and not 0 < entry[EXPIRES] <= reading.wall_ms
    return lives and lwwmap.table.shown(key) is None
