"""The fast path that stores plain entries without an offer for each: in a bootstrap, and for ordinary slices.

Nearly all entries that arrive are live, and nothing here accounts for their version. Their key is new, or has an older
entry that is accounted for. For them, O1 to O5 come to one thing: store the entry. `LWWMap.offer` would do the same in
three times the time.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from crdtcache.core.clock import Reading
from crdtcache.core.entry import LIVE, ORIGIN, STAMP, Entry, Key
from crdtcache.core.events import Change
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.core.wire.messages import ItemColumns, Slice


def take_new(
    lwwmap: LWWMap, offered: Iterable[tuple[Key, Entry]], reading: Reading
) -> tuple[list[Key], list[tuple[Key, Entry]]]:
    """Store in one step the offered entries that are live, untouched and under keys that are new here (O4).

    Returns the stored keys, and the remaining entries, which the caller must pass to `LWWMap.offer` one by one.
    """
    context, here, registers, own = lwwmap.context, lwwmap.table.entries, lwwmap.counters.registers, lwwmap.origin
    mark, now_ms = max(context.clear_mark[0], lwwmap.clears.latest, lwwmap.horizon.latest), reading.wall_ms
    limit = lwwmap.clock.limit(now_ms)
    new: list[tuple[Key, Entry]] = []
    others: list[tuple[Key, Entry]] = []
    writer, reach = 0, 0
    dots: Collection[int] = ()
    for pair in offered:
        key, (stamp, origin, touch, _, expires, as_of, state, _) = pair
        if origin != writer:
            writer, reach, dots = origin, context.reach(origin), context.dots_of(origin)
        plain = state == LIVE and touch == stamp <= limit and as_of > mark and (not expires or expires > now_ms)
        if plain and key not in here and stamp > reach and stamp not in dots and origin != own and key not in registers:
            new.append(pair)
        else:
            others.append(pair)
    if new:
        # Advance the clock first, so that it is not behind a stored entry if an exception interrupts.
        lwwmap.clock.accept(max([entry[STAMP] for _, entry in new]))
        _add(lwwmap, new)
    return [key for key, _ in new], others


def take_slice(lwwmap: LWWMap, part: Slice, reading: Reading) -> list[Key] | None:
    """Apply a slice that follows no gap and has only ordinary `set` writes. Returns their keys, the new ones first.

    For any other slice it changes nothing, and returns None.
    """
    context, origin, items = lwwmap.context, part.origin, ItemColumns.of(part.items)
    keys, frontier, registers = items.keys, context.frontier.get(origin, -1), lwwmap.counters.registers
    if not keys or items.odd or part.clears or lwwmap.clears.pending or lwwmap.large.awaited:
        return None
    if not (stamps := _plain_stamps(items.entries, origin, reading.wall_ms)):
        return None
    first = stamps[0]
    if not (
        part.lo <= frontier < first > context.clear_mark[0]
        and lwwmap.clears.latest < first
        and lwwmap.horizon.latest < first <= stamps[-1] <= part.hi <= lwwmap.clock.limit(reading.wall_ms)
        and not context.dots_of(origin)
        and (not registers or registers.keys().isdisjoint(keys))
    ):
        return None
    new: list[tuple[Key, Entry]] = []
    replaced: list[tuple[Key, Entry, Entry]] = []
    stored = lwwmap.table.entries.get
    for key, entry in zip(keys, items.entries):  # noqa: B905 - the keyword would cost as much as a single write
        if (old := stored(key)) is None:
            new.append((key, entry))
        elif entry[STAMP] > old[STAMP] <= (lwwmap.sent if old[ORIGIN] == lwwmap.origin else context.reach(old[ORIGIN])):
            replaced.append((key, entry, old))
        else:
            # The old entry needs a dot, conflicts with the write, or beats it. The slow path handles these cases.
            return None
    lwwmap.clock.accept(part.hi)
    if new:
        _add(lwwmap, new)
    for key, entry, old in replaced:
        lwwmap.replace(key, entry, old, reading, remote=True)
    lwwmap.log.extend_plain(origin, stamps, keys)
    context.frontier[origin] = part.hi
    context.note_last(origin, max(part.last, stamps[-1]))
    return [key for key, _ in new] + [key for key, _, _ in replaced] if new and replaced else keys


def _plain_stamps(entries: list[Entry], origin: int, now_ms: int) -> tuple[int, ...]:
    """The stamps of `entries` if all are live, unexpired, untouched writes of `origin`, in their order; else ()."""
    if len(entries) == 1:
        stamp, writer, touch, _, end, as_of, state, _ = entries[0]
        is_plain = stamp == touch == as_of and writer == origin and state == LIVE and not 0 < end <= now_ms
        return (stamp,) if is_plain else ()
    stamps, origins, touches, _, expires, begins, states, _ = zip(*entries, strict=True)
    is_plain = (
        stamps == touches == begins
        and origins.count(origin) == states.count(LIVE) == len(entries)
        and list(stamps) == sorted({*stamps})
        and (not any(expires) or min(filter(None, expires)) > now_ms)
    )
    return stamps if is_plain else ()


def _add(lwwmap: LWWMap, new: list[tuple[Key, Entry]]) -> None:
    lwwmap.journal.note_all(new)
    lwwmap.table.add(new)
    if lwwmap.journal.listening:
        lwwmap.journal.changes += [Change("set", key, entry, None, remote=True) for key, entry in new]
