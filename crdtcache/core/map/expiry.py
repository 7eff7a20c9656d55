"""D2: expiry by TTL. An entry is hidden when the own clock says so, and dies when the slowest clock agrees.

So a fast clock hides entries on its own node only, and they are shown again once the clock is set right.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from crdtcache.core.clock import Reading
from crdtcache.core.entry import (
    DEAD,
    EXPIRES,
    LIVE,
    ORIGIN,
    STATE,
    TOUCH,
    Entry,
    Key,
    cleared,
    expired_entry,
)
from crdtcache.core.map import eviction
from crdtcache.core.map.keys import named
from crdtcache.core.map.lwwmap import LWWMap

__all__ = ["expire", "free_overdue"]

_MOST_WAITING: Final = 8  # entries that one write looks at in vain


def expire(held: LWWMap, reading: Reading, slowest_ms: int | None, count: int) -> tuple[list[Key], bool]:
    """Hide the entries that are due by the own clock, and let those die that are due by the slowest one as well.

    At most about `count` of each. Returns the keys that were hidden, and whether more may be due.
    """
    table, entries, lapses, overdue = held.table, held.table.entries, held.lapses, held.lapses.overdue
    hidden: list[Key] = []
    due = table.due(reading.wall_ms, count)
    for key in due:
        told, overdue[key] = overdue.get(key), entries[key][TOUCH]
        whole = named(key)
        if whole in held.counters.registers and held.counters.refresh(whole, None, reading):
            if table.shown(whole) is None:  # the whole counter expires with one of its parts
                hidden.append(whole)
                held.journal.expired += 1
            continue
        # A clear may have hidden the key a moment ago, and has told nothing yet.
        if table.hide(key) or (entries[key][STATE] == LIVE and entries[key][TOUCH] != told):
            hidden.append(key)
            held.journal.expired += 1
            held.journal.tell("expired", key, entries[key])
    lapses.valued += due
    if len(lapses.valued) > 2 * len(overdue) + 1_000:  # most of them are dead
        lapses.valued = list(overdue)
    # In the order in which they were hidden: the others wait for their turn, or for the slowest clock.
    doubted_ms = lapses.doubted_until_ms(reading)
    for key in list(islice(overdue, 2 * count)):
        if _settles(held, key, reading, slowest_ms):
            del overdue[key]
        elif entries[key][EXPIRES] <= doubted_ms:  # it waits for minutes, and must not hold up the others
            overdue.move_to_end(key)
    if table.budget.crowded():
        free_overdue(held, reading, slowest_ms, count)
    return hidden, len(due) >= count


def free_overdue(held: LWWMap, reading: Reading, slowest_ms: int | None, count: int) -> None:
    """Make room where entries have expired and may not die for long (D2): look at most at `count` of them.

    The slowest clock may be far behind. Its member may have ended before this machine was suspended. Or the entries
    come from an old disk, and wait for touches. Then the entries stay, and their values go.
    """
    if slowest_ms is None:
        _drop_overdue(held, reading, count)
        return
    behind = reading.wall_ms - slowest_ms >= held.tuning.min_dead_age_ms
    if not (behind or held.lapses.doubted_until_ms(reading)):
        return
    while held.table.budget.crowded() and count and held.lapses.valued:
        count -= 1
        key = held.lapses.valued.pop()
        waits = key in held.lapses.overdue and key not in held.counters.registers
        entry = held.table.entries.get(key) if waits else None
        if entry is not None and entry[STATE] == LIVE and 0 < entry[EXPIRES] <= reading.wall_ms:
            held.replace(key, held.large.ghost_of(entry), entry, reading, remote=False, silent=True)


def _drop_overdue(held: LWWMap, reading: Reading, count: int) -> None:
    """Drop entries that expired before any member was heard, if they take room from values: at most `count`.

    They may not die (D2), so they are forgotten without a trace. If others may hold them too, their origin is not
    accounted for any more. That is impossible for own entries that a fork holds, so these go on waiting. A few of them
    end the step, because each write takes one while the memory is full.
    """
    waiting = 0
    for _ in range(min(count, len(held.lapses.overdue))):
        if not held.table.budget.crowded() or not reading.wall_ms or waiting == _MOST_WAITING:
            return
        key, told = held.lapses.overdue.popitem(last=False)
        if _settles(held, key, reading, None):
            continue  # written anew or touched meanwhile: the new value must not be dropped
        entry = held.table.entries[key]
        nowhere_else = eviction.only_here(held, entry)
        if not nowhere_else and entry[ORIGIN] == held.origin:
            held.lapses.overdue[key] = told
            waiting += 1
            continue
        eviction.drop(held, key, entry, reading)
        if not nowhere_else:
            held.context.uncover(entry[ORIGIN])
            held.log.prune([entry[ORIGIN]], 0)


def _settles(held: LWWMap, key: Key, reading: Reading, slowest_ms: int | None) -> bool:
    entry = held.table.entries.get(key)
    if entry is None or entry[STATE] == DEAD:
        return True
    if not 0 < entry[EXPIRES] <= reading.wall_ms:
        _come_back(held, key, entry, reading)
        return True
    if not held.lapses.has_lapsed(entry, reading, slowest_ms):
        return False
    held.replace(key, expired_entry(entry), entry, reading, remote=False, silent=True)
    return True


def _come_back(held: LWWMap, key: Key, entry: Entry, reading: Reading) -> None:
    """Show an entry that is no longer due: it was written again or touched, or the clock was set back."""
    table = held.table
    table.schedule(key)
    if named(key) in held.counters.registers and held.counters.refresh(named(key), None, reading):
        return
    if entry[STATE] == LIVE and table.shown(key) is None and not cleared(entry, held.clears.mark_of(key)):
        table.show(key, entry)
        held.journal.tell("set", key, entry)
