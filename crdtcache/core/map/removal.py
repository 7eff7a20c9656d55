"""Removes entries: expiry, clearing, collection of dead entries, and eviction, each in bounded steps.

An entry expires in two steps (D2). It is hidden when the own clock says so. It dies, at its own version and without a
message, when the slowest clock of the members in use agrees. So a fast clock hides entries on its own node only, and
they are shown again once the clock is set right. Collection needs no agreement: below the low watermark nothing unknown
can still arrive, and O3 answers for forgotten entries. Eviction keeps the entry as a ghost, so no digest changes.

Decision: every step has a count, because the lock is held meanwhile. One sweep over everything would be a pause that
grows with the cache.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from crdtcache.core.clock import Reading
from crdtcache.core.entry import (
    AS_OF,
    COUNT,
    DEAD,
    EXPIRES,
    GHOST,
    LIVE,
    LOADING,
    ORIGIN,
    STAMP,
    STATE,
    TOUCH,
    Entry,
    Key,
    cleared,
    expired_entry,
)
from crdtcache.core.map import partial
from crdtcache.core.map.counters import ends_others, named, refresh
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.core.map.store import INDEX_BYTES
from crdtcache.core.outcome import Change

__all__ = [
    "clear_step",
    "collect",
    "drop_ghosts",
    "expire",
    "free_overdue",
    "has_many_ghosts",
    "make_room",
    "ripe_ns",
]

_MOST_WAITING: Final = 8  # entries that one write looks at in vain


def expire(held: LWWMap, reading: Reading, slowest_ms: int | None, count: int) -> tuple[list[Key], bool]:
    """Hide the entries that are due by the own clock, and let those die that are due by the slowest one as well.

    At most about `count` of each. Returns the keys that were hidden, and whether more may be due.
    """
    store, entries = held.store, held.store.entries
    hidden: list[Key] = []
    due = store.expiring.due(reading.wall_ms, held.expiry_of, count)
    for key in due:
        told, held.overdue[key] = held.overdue.get(key), entries[key][TOUCH]
        whole = named(key)
        if whole in held.registers and refresh(held, whole, None, reading):
            if store.shown(whole) is None:  # the whole counter expires with one of its parts
                hidden.append(whole)
                held.expired += 1
            continue
        # A clear may have hidden the key a moment ago, and has told nothing yet.
        if store.hide(key) or (entries[key][STATE] == LIVE and entries[key][TOUCH] != told):
            hidden.append(key)
            held.expired += 1
            if held.listening:
                held.changes.append(Change("expired", key, entries[key], None, False))
    held.valued += due
    if len(held.valued) > 2 * len(held.overdue) + 1_000:  # most of them are dead
        held.valued = list(held.overdue)
    # In the order in which they were hidden: the others wait for their turn, or for the slowest clock.
    doubted_ms = held.doubted_until_ms(reading)
    for key in list(islice(held.overdue, 2 * count)):
        if _settles(held, key, reading, slowest_ms):
            del held.overdue[key]
        elif entries[key][EXPIRES] <= doubted_ms:  # it waits for minutes, and must not hold up the others
            held.overdue.move_to_end(key)
    if store.crowded():
        free_overdue(held, reading, slowest_ms, count)
    return hidden, len(due) >= count


def free_overdue(held: LWWMap, reading: Reading, slowest_ms: int | None, count: int) -> None:
    """Make room where entries have expired and may not die for long (D2): look at most at `count` of them.

    The slowest clock may be far behind. Its member may have ended before this machine was suspended. Or the entries
    come from an old disk, and wait for touches. Then the entries stay, and their values go.
    """
    if slowest_ms is None:
        drop_overdue(held, reading, count)
        return
    behind = reading.wall_ms - slowest_ms >= held.tuning.min_dead_age_ms
    if held.partial or not (behind or held.doubted_until_ms(reading)):
        return
    while held.store.crowded() and count and held.valued:
        count -= 1
        key = held.valued.pop()
        entry = held.store.entries.get(key) if key in held.overdue and key not in held.registers else None
        if entry is not None and entry[STATE] == LIVE and 0 < entry[EXPIRES] <= reading.wall_ms:
            held.replace(key, held.large.ghost_of(entry), entry, reading, remote=False, silent=True)


def drop_overdue(held: LWWMap, reading: Reading, count: int) -> None:
    """Drop entries that expired before any member was heard, if they take room from values: at most `count`.

    They may not die (D2), so they are forgotten without a trace. If others may hold them too, their origin is not
    accounted for any more. That is impossible for own entries that a fork holds, so these go on waiting. A few of them
    end the step, because each write takes one while the memory is full.
    """
    waiting = 0
    for _ in range(min(count, len(held.overdue))):
        if not held.store.crowded() or not reading.wall_ms or waiting == _MOST_WAITING:
            return
        key, told = held.overdue.popitem(last=False)
        if _settles(held, key, reading, None):
            continue  # written anew or touched meanwhile (kitchen-sink seed 10077: the new value was dropped)
        entry = held.store.entries[key]
        nowhere_else = held.partial or held.only_here(entry)  # nothing follows from what a partial replica lacks
        if not nowhere_else and entry[ORIGIN] == held.origin:
            held.overdue[key] = told
            waiting += 1
            continue
        _drop(held, key, entry, reading)
        if not nowhere_else:
            held.context.uncover(entry[ORIGIN])
            held.log.prune([entry[ORIGIN]], 0)


def clear_step(held: LWWMap, reading: Reading, count: int) -> None:
    """Forget the next `count` entries that a clear covers, and show those that survive it.

    A lookup may have missed the latter meanwhile, so they are told as set again.
    """
    entries = held.store.entries
    held.hide_cleared()
    if held.clears_all:
        held.clearing, held.clears_all = list(entries), False
    # The number that was set goes before the registers that count on: a counter is told once.
    for key in [each for one in held.clearing[-count:] for each in dict.fromkeys((named(one), one))]:
        entry = entries.get(key)
        if entry is None:
            continue
        mark = held.mark_of(key)
        if held.removes(key, entry):
            held.context.leave_dot(*entry[:2])  # if the clear mark does not cover it
            theirs = mark[1] != held.origin
            begun = key in held.store.counted  # anew since the clear, and told
            tells = entry[STATE] not in (DEAD, LOADING, COUNT) and key not in held.store.veiled and not begun
            if held.listening and tells and not held.told_expired(key, entry, reading):
                held.changes.append(Change("deleted", key, entry, None, theirs))
            held.replace(key, None, entry, reading, remote=theirs, silent=True)
        elif named(key) in held.registers and refresh(held, named(key), None, reading):
            continue
        elif _is_hidden(held, key, entry, reading):
            held.store.show(key, entry)
            if held.listening:
                held.changes.append(Change("set", key, entry, None, entry[ORIGIN] != held.origin))
    del held.clearing[-count:]  # last: a step that an exception ended is taken again


def _is_hidden(held: LWWMap, key: Key, entry: Entry, reading: Reading) -> bool:
    """Whether a lookup should find `entry`, and does not. That of a doubtful key may be out of date."""
    lives = entry[STATE] == LIVE and not 0 < entry[EXPIRES] <= reading.wall_ms
    return lives and key not in held.absent.doubtful and held.store.shown(key) is None


def collect(held: LWWMap, reading: Reading, watermark: int, heard_out: Callable[[int], int], count: int) -> int:
    """Forget dead entries that are old enough, at most `count`. Returns how many.

    A delete waits until its stamp is at or below both the `watermark` and `heard_out(its writer)`.
    """
    entries, held_ns = held.store.entries, held.tuning.min_dead_age_ms * 1_000_000
    collected = 0
    for queue in (held.aged, held.lapsed, held.deleted):
        budget = len(held.aged) + len(held.deleted) - held.tuning.dead_share * max(len(entries), 1_000)
        for key, since in list(_first(queue, count - collected)):
            entry = entries[key]
            young = reading.mono_ns - since < held_ns
            above = entry[STAMP] > watermark and not entry[EXPIRES]
            waits = above or (entry[STAMP] > heard_out(entry[ORIGIN]) and not entry[EXPIRES])
            waits = waits or (entry[TOUCH] > watermark and ends_others(held, key, entry))
            forced = waits and budget > 0 and not young
            if queue is not held.aged and (young or (above and not forced)):
                break  # so are all that died after it
            if (waits and not forced) or not held.forget(key, entry, reading):
                held.aged[key] = queue.pop(key)  # not yet, or no room for its dots: looked at again
                continue
            held.unsafe_gc += forced
            budget -= 1
            collected += 1
    return collected


def ripe_ns(held: LWWMap, now_ns: int) -> int:
    """When the first of the entries that have died, or die from now on, is old enough to be forgotten."""
    since = [at for queue in (held.lapsed, held.deleted) for _, at in _first(queue, 1)]
    return min(since, default=now_ns) + held.tuning.min_dead_age_ms * 1_000_000


def make_room(
    held: LWWMap, reading: Reading, count: int, sent: int, stays: Callable[[Entry], bool], *, alone: bool
) -> None:
    """Evict until the limits hold, at most `count`. Entries that may be nowhere else go last (E2).

    These are own ones above the stamp `sent`, and large values that no other node has fetched yet. Nothing is evicted
    any more once it is the turn of a value that `stays`.
    """
    store = held.store
    spared = 0
    while count and store.over():
        count -= 1
        key = store.oldest()
        entry = store.entries[key]
        unsent = entry[ORIGIN] == held.origin and sent < entry[STAMP]
        if spared < 8 and (unsent or held.large.is_alone(key, entry)):
            spared += 1
            store.spare(key)
            continue
        if stays(entry):
            return
        on_disk = held.spill is not None and not (alone and has_many_ghosts(held)) and held.spill(key, entry)
        if alone and held.only_here(entry) and not on_disk:
            _drop(held, key, entry, reading)
        else:
            held.evict(key, reading)


def has_many_ghosts(held: LWWMap, passing: int = 0) -> bool:
    """Whether the index of evicted entries takes half of the memory, and so the room of values.

    `passing`: so many entries without a value are not counted.
    """
    store = held.store
    ghosts = len(store.entries) - store.live - passing
    return store.max_bytes is not None and 2 * INDEX_BYTES * ghosts > store.max_bytes


def drop_ghosts(held: LWWMap, keys: Iterable[Key], reading: Reading) -> int:
    """The disk has dropped the evicted values of `keys`. Forget the entries that no other node was ever told of.

    Returns how many.
    """
    count = len(held.store.entries)
    for key in keys:
        entry = held.store.entries.get(key)
        # The ghost of a number still counts, together with what was added to it.
        if entry is not None and entry[STATE] == GHOST and held.only_here(entry) and key not in held.registers:
            _drop(held, key, entry, reading)
    return count - len(held.store.entries)


def _drop(held: LWWMap, key: Key, entry: Entry, reading: Reading) -> None:
    """Evict without a ghost: no other node was ever told of the entry, so none can offer it or ask for it.

    A later joiner is answered TOO_OLD and gets the entries that are left. Entries that a fork shares with its parent
    are not dropped: the context covers them, so the other process would be answered with GONE, and lose them.
    """
    for register in list(held.registers.get(key, ())):
        part = held.store.entries[register]
        if held.removes(register, part):  # it would count again
            held.context.leave_dot(*part[:2])
            held.replace(register, None, part, reading, remote=False, silent=True)
    own = [stamp for stamp, writer in (entry[:TOUCH], entry[TOUCH:EXPIRES]) if writer == held.origin]
    if own:
        held.log.cut(held.origin, max(own))
    if held.partial:
        partial.note(held, key, entry)
    else:
        held.forgotten.add(key, entry[AS_OF])  # a load that began before it must not be stored
    shown = held.store.shown(key) is not None
    held.evicted += shown
    held.replace(key, None, entry, reading, remote=False, silent=True)
    if held.listening and shown:
        held.changes.append(Change("evicted", key, entry, None, False))


def _settles(held: LWWMap, key: Key, reading: Reading, slowest_ms: int | None) -> bool:
    entry = held.store.entries.get(key)
    if entry is None or entry[STATE] == DEAD:
        return True
    if not 0 < entry[EXPIRES] <= reading.wall_ms:
        _come_back(held, key, entry, reading)
        return True
    if not held.has_lapsed(entry, reading, slowest_ms):
        return False
    held.replace(key, expired_entry(entry), entry, reading, remote=False, silent=True)
    return True


def _come_back(held: LWWMap, key: Key, entry: Entry, reading: Reading) -> None:
    """Show an entry that is no longer due: it was written again or touched, or the clock was set back."""
    store = held.store
    if entry[EXPIRES]:
        store.expiring.add(key, entry[EXPIRES])
    if named(key) in held.registers and refresh(held, named(key), None, reading):
        return
    if entry[STATE] == LIVE and store.shown(key) is None and not cleared(entry, held.mark_of(key)):
        store.show(key, entry)
        if held.listening:
            held.changes.append(Change("set", key, entry, None, False))


def _first(queue: dict[Key, int], count: int) -> list[tuple[Key, int]]:
    return [pair for pair, _ in zip(queue.items(), range(max(count, 0)), strict=False)]
