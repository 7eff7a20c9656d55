"""A partial replica holds only some keys, hears of every write, and asks a full member for the others (E4 to E6).

    partial -> full    QUESTION     the key, and how much was forgotten here: the member can tell if it is behind
    full -> partial    ANSWER       the entries of the key: one, or the registers of a counter

It may forget any entry outright. So a version that it has accounted for and does not hold says nothing. It notes the
time of what it forgets: the greatest `as_of` for each share of the keys, and the latest stamp of each origin. An entry
that arrives later is stored only if it is newer than all that may have been forgotten of its key. So what is held is
always the greatest entry of its key that this replica has heard of.

Above 400 lines because each rule here needs the notes of what was forgotten, and changes them.

Decision: the question names stamps, and not the forgotten version. To remember one version for each forgotten key would
cost as much as the index that had no room.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Mapping
from itertools import islice
from typing import TYPE_CHECKING

from crdtcache.core.clock import Reading
from crdtcache.core.entry import (
    AS_OF,
    COUNT,
    DEAD,
    EXPIRES,
    LIVE,
    ORIGIN,
    STAMP,
    STATE,
    TOUCH,
    TOUCHER,
    VALUE,
    Entry,
    Key,
    beats,
    order_of,
)
from crdtcache.core.map.counters import counter_of, named, number_of, parts, refresh, whole
from crdtcache.core.map.spaces import space_of
from crdtcache.core.messages import Answer, Question
from crdtcache.core.outcome import Change

if TYPE_CHECKING:
    from crdtcache.core.map.context import Context
    from crdtcache.core.map.lwwmap import LWWMap

__all__ = [
    "MOST_ASKED",
    "Absent",
    "answer",
    "counts",
    "evict",
    "forget",
    "holds",
    "learn",
    "make_room",
    "note",
    "owes",
    "prolong",
    "pruned_after",
    "question",
    "settle",
    "take_over",
    "takes",
    "trust",
    "unaccounted",
    "written_by",
]

MOST_ASKED = 16_384
"""So many questions without an answer are remembered, on both sides: the latest ones."""

_MOST_LOST = 1_024
_MOST_RECENT = 1_024  # of the 4,096 shares of the keys
_LEAST_LOG = 1_024
_MOST_SPARED = 64  # keys with unsent writes that one step passes over


class Absent:
    """Notes of a partial replica about keys that it does not hold.

    `near`: it was told to be partial, because a full node is beside it. Then it stores only writes of keys that it
    holds or has asked for. A replica that became partial for want of memory stores all: someone must hold them.
    """

    __slots__ = (
        "_recent",
        "accounted",
        "asked",
        "checked",
        "doubtful",
        "forgotten",
        "joined",
        "limits",
        "lost",
        "near",
        "number",
        "uncounted",
        "unseen",
        "vain",
    )

    def __init__(self, *, near: bool) -> None:
        self.near = near
        self.limits: tuple[int | None, int | None] | None = None  # bytes: the usual limit, and that for unsent writes
        self.lost: dict[int, None] = {}  # origins of which writes are lost: no member will account for all of them
        self.joined = False  # it has heard the rows of a member
        self.checked = False  # a full member has been offered the entries that are not accounted for
        self.forgotten: dict[int, int] = {}  # origin -> its latest stamp in an entry that was forgotten
        # The same for the entries that were forgotten last, by the share of their keys. Nearly all members account for
        # older ones. So an answer is rarely refused because of another key.
        self._recent: OrderedDict[int, dict[int, int]] = OrderedDict()
        # Keys of which nothing was forgotten since the question with this number. Also the parts of each counter that
        # came after it, with the number of the last question before. The answer to that one may not know them.
        self.asked: dict[Key, tuple[int, dict[Key, int]]] = {}
        self.number = 0  # of the last question
        self.accounted = 0  # the own stamp up to which all other members have accounted for the own writes
        self.vain = -1  # `accounted` when `make_room` last passed over many keys, and found none that may go
        self.doubtful: dict[Key, None] = {}  # keys with own writes to be sent; other entries of them may be unknown
        # The shares of the keys of which a counter or a number was forgotten; None: perhaps of all.
        self.uncounted: dict[int, None] | None = None if near else {}
        self.unseen: deque[Key] = deque()  # keys that may hold ghosts or other entries that no lookup finds

    def note(self, share: int, entry: Entry, *, names: bool) -> None:
        """An entry is forgotten, or was not stored. `names`: questions name its writer."""
        recent = self._recent
        if share not in recent:
            recent[share] = {}
            if len(recent) > _MOST_RECENT:
                _raise(self.forgotten, recent.popitem(last=False)[1])
        recent.move_to_end(share)
        if names:
            _raise(recent[share], {entry[ORIGIN]: entry[STAMP]})
        # Each increment keeps the lease of its counter. If that came by a lost write, no answer would ever be kept.
        if entry[TOUCH:EXPIRES] != entry[:TOUCH] and entry[TOUCHER] not in self.lost:
            _raise(recent[share], {entry[TOUCHER]: entry[TOUCH]})

    def uncount(self, share: int) -> None:
        """A key of this share may be a counter with parts that are not held."""
        if self.uncounted is not None:
            self.uncounted[share] = None

    def lose(self, origin: int) -> None:
        """The writes of `origin` that were forgotten here are lost. No other replica can know them any more."""
        self.lost[origin] = None
        if len(self.lost) > _MOST_LOST:
            del self.lost[next(iter(self.lost))]
        for rows in (self.forgotten, *self._recent.values()):
            rows.pop(origin, None)

    def prune(self, context: Context) -> None:
        """Drop the processes without a row. Otherwise a question would name each one that ever wrote."""
        for rows in (self.forgotten, *self._recent.values()):
            for origin in [origin for origin, stamp in rows.items() if context.is_pruned(stamp, origin)]:
                del rows[origin]

    def doubt(self, key: Key) -> None:
        """From now on, no lookup finds what is held of `key`. An answer that is under way does not judge that."""
        self.doubtful[key] = None
        self.asked.pop(key, None)

    def has_come(self, counter: Key, part: Key) -> None:
        """A part of a counter is known now that was not held before."""
        if counter in self.asked:
            self.asked[counter][1][part] = self.number

    def missing(self, share: int) -> dict[int, int]:
        """Origin -> a stamp that is not below that of any forgotten entry with a key of this share."""
        rows = dict(self.forgotten)
        _raise(rows, self._recent.get(share, {}))
        return rows


def _raise(rows: dict[int, int], by: Mapping[int, int]) -> None:
    for origin, stamp in by.items():
        if stamp > rows.get(origin, 0):
            rows[origin] = stamp


def note(held: LWWMap, key: Key, entry: Entry) -> None:
    """`entry` is forgotten, or was not stored."""
    name = named(key)
    # A register is older than its latest increment. Another one may have been begun in between.
    held.forgotten.add(name, entry[STAMP] if entry[STATE] == COUNT else entry[AS_OF])
    names = entry[ORIGIN] not in held.absent.lost and not held.context.is_pruned(*entry[:2])
    if names and space_of(key) is not None:  # it concerns keys of all shares
        _raise(held.absent.forgotten, {entry[ORIGIN]: entry[STAMP]})
    share = held.forgotten.share_of(name)
    held.absent.note(share, entry, names=names)
    if held.absent.uncounted is not None and (entry[STATE] == COUNT or number_of(entry[VALUE]) is not None):
        held.absent.uncount(share)
    held.absent.asked.pop(name, None)


def holds(held: LWWMap, key: Key) -> bool:
    """Whether the greatest entry of `key` that was heard of is held, even if it is dead."""
    return (key in held.store.entries or key in held.registers) and key not in held.absent.doubtful


def counts(held: LWWMap, key: Key) -> bool:
    """Whether all registers of `key` are held here, even if there are none: no counter of its share was forgotten."""
    unknown = held.absent.uncounted
    return unknown is not None and key not in held.absent.doubtful and held.forgotten.share_of(key) not in unknown


def takes(held: LWWMap, key: Key, entry: Entry, mine: Entry | None) -> bool:
    """Whether a partial replica considers an offer for `key`, of which it holds `mine`. If not, it notes the time.

    A register is taken only if its counter is held or new: without the other registers, the sum would be wrong.
    A new part may be older than a clear of its namespace that was forgotten here. Then the next lookup asks.
    """
    name, absent = named(key), held.absent
    counted = name is not key or key in held.registers
    early = counted and mine is None and entry[STATE] != DEAD and entry[AS_OF] <= held.forgotten.of_all
    if early and (holds(held, name) or counts(held, name)):
        absent.doubt(name)
        held.store.conceal(name)
    if counted and not absent.near and (name in absent.doubtful or counts(held, name)):
        if mine is None:
            absent.has_come(name, key)
        return True
    if name not in absent.doubtful and (mine is not None or holds(held, name) or space_of(key) is not None):
        return True
    fresh = entry[AS_OF] > held.forgotten.latest(key) and not held.context.covers(*entry[:2])
    wanted = not absent.near or key in absent.asked or mine is not None
    if fresh and wanted and entry[STATE] != DEAD and key not in held.registers and counter_of(key) is None:
        if mine is None or beats(entry, mine):  # else the own write stays, and no lookup finds it until it is settled
            absent.doubtful.pop(key, None)
        return True
    note(held, key, entry)
    return False


def forget(held: LWWMap, key: Key, reading: Reading, *, silent: bool = False) -> None:
    """Forget all entries of `key` outright, with the registers of its counter."""
    entries, shown = held.store.entries, held.store.shown(key)
    listening, held.listening = held.listening, False
    try:
        for each in [key, *held.registers.get(key, ())]:
            entry = entries.get(each)
            if entry is not None:
                note(held, each, entry)
                held.replace(each, None, entry, reading, remote=False)
    finally:
        held.listening = listening
    if not silent:
        _tell_evicted(held, key, shown)


def evict(held: LWWMap, key: Key, reading: Reading) -> None:
    """Let no lookup find what is held of `key`. Own writes stay until others have them (`settle`).

    So do counters that all other members may forget at the same time.
    """
    if not owes(held, key) and not _lasts(held, key):
        forget(held, key, reading)
        return
    _tell_evicted(held, key, held.store.shown(key))
    held.absent.doubt(key)
    held.store.conceal(key)


def _tell_evicted(held: LWWMap, key: Key, shown: Entry | None) -> None:
    if shown is not None:
        held.evicted += 1
        if held.listening:
            held.changes.append(Change("evicted", key, shown, None, False))


def make_room(held: LWWMap, reading: Reading, count: int) -> None:
    """Forget keys outright until the limits hold, at most `count`: those first that no lookup finds.

    Keys with own writes that no other member has accounted for go last. While the node is cut off, that may be all of
    them. Then a call passes over one key, and the next call goes on behind it.
    """
    absent = held.absent
    most = 1 if absent.vain == absent.accounted else min(_MOST_SPARED, count // 2)
    spared: dict[Key, None] = {}
    hidden: list[Key] = []
    while count and held.store.over():
        count -= 1
        key = _least_useful(held, spared)
        if key not in spared and owes(held, key):
            if len(spared) < most:
                spared[key] = None
                if held.store.shown(key) is None:
                    hidden.append(key)
                held.store.spare(key)
                for queue in held.dead():
                    for each in (key, *held.registers.get(key, ())):
                        if each in queue:
                            queue[each] = queue.pop(each)
                continue
            absent.vain = absent.accounted
            if spared:
                key = next(iter(spared))  # no other member has any of these, so the least useful one goes
        elif key not in spared:
            absent.vain = -1
        if key in spared and _may_grow(held):
            break
        spared.pop(key, None)
        forget(held, key, reading)
    absent.unseen.extendleft(hidden)  # looked at again last: another member may have them by then
    # The log has keys, too. Its record of a forgotten entry is of no use.
    held.log.limit(min(held.tuning.log_records, max(_LEAST_LOG, len(held.store.entries))))


def _may_grow(held: LWWMap) -> bool:
    """Let own writes take more memory until others have them, if there is room beside the full node of this host."""
    store, limits = held.store, held.absent.limits
    if limits is None or not store.crowded() or (limits[1] is not None and store.bytes > limits[1]):
        return False
    store.max_bytes = store.bytes * 9 // 8
    return True


def _least_useful(held: LWWMap, spared: Mapping[Key, None]) -> Key:
    """The key that is forgotten next. The dead keys in `spared` are the last ones of their queues."""
    store, absent = held.store, held.absent
    if store.crowded() and not held.clearing:
        while absent.unseen:
            key = named(absent.unseen.pop())
            if store.shown(key) is None and (key in store.entries or key in held.registers):
                return key
        for queue in held.dead():
            for each in islice(queue, _MOST_SPARED):
                # A register that has expired goes alone: its counter may have been begun anew.
                key = each if store.entries[each][EXPIRES] and counter_of(each) is not None else named(each)
                if key not in spared and not _lasts(held, key):
                    return key
    if store.young or store.old or store.counted:
        return store.oldest()
    absent.unseen = deque(reversed(store.entries))
    return named(absent.unseen.pop())


def _lasts(held: LWWMap, key: Key) -> bool:
    """Whether `key` is a counter, perhaps with some dead parts, and no full node is beside this one."""
    registers = () if held.absent.near else held.registers.get(key, ())
    return any(held.store.entries[register][STATE] == COUNT for register in registers)


def owes(held: LWWMap, key: Key) -> bool:
    """Whether an own write of `key`, or its large value, may be known to no other member yet."""
    entries, own, known = held.store.entries, held.origin, held.absent.accounted
    return any(
        (entry[ORIGIN] == own and entry[STAMP] > known)
        or (entry[TOUCHER] == own and entry[TOUCH] > known)
        or held.large.is_alone(key, entry)
        for entry in map(entries.get, (key, *held.registers.get(key, ())))
        if entry is not None
    )


def question(held: LWWMap, key: Key) -> Question:
    """Ask for the entries of `key`."""
    absent = held.absent
    absent.number += 1
    if key not in absent.asked:
        absent.asked[key] = absent.number, {}
        if len(absent.asked) > MOST_ASKED:
            del absent.asked[next(iter(absent.asked))]
    rows = absent.missing(held.forgotten.share_of(key))
    if key in absent.doubtful:  # if the member accounts for what is held, and does not have it, it was removed
        for entry in _told(held, key).values():
            _raise(rows, {entry[ORIGIN]: entry[STAMP]})
    return Question(key, absent.number, list(rows.items()))


def _told(held: LWWMap, key: Key) -> dict[Key, Entry]:
    """The entries of `key` that are held here, without own increments: these are added to what a member tells."""
    found = {each: held.store.entries.get(each) for each in (key, *held.registers.get(key, ()))}
    return {
        each: entry
        for each, entry in found.items()
        if entry is not None and (entry[STATE] != COUNT or entry[ORIGIN] != held.origin)
    }


def answer(held: LWWMap, asked: Question, reading: Reading) -> Answer:
    """The entries of a key here. The answer also says whether the partial replica may have heard of newer ones."""
    key, number, forgotten = asked
    entries = parts(held, key, reading.wall_ms)
    if key in held.store.entries:
        entries[key] = held.store.entries[key]
    # If a log was too short, the other replica does not know a clear that has removed its own increments.
    entries |= {clear: held.store.entries[clear] for clear in held.spaces.clears_of(key)}
    found = [(each, entry) for each, entry in entries.items() if not held.removes(each, entry)]
    reach = held.context.reach
    unsure = held.partial and not (found and holds(held, key))
    mine = dict(found).get(key)
    # Of the forgotten entries, only those matter that may beat the one that is held here.
    order = order_of(mine) if mine is not None else (0, 0, 0)
    behind = unsure or any(reach(origin) < stamp and (stamp, stamp, origin) > order for origin, stamp in forgotten)
    return Answer(key, number, behind, found)


def learn(held: LWWMap, key: Key, told: Answer, reading: Reading) -> Entry | None:
    """Store the entries of an answer, and return what is visible now.

    If newer entries may have been forgotten here, those of the answer are returned, but not kept.
    """
    first, came = held.absent.asked.get(key, (told.number + 1, {}))
    keeps = first <= told.number and not told.behind
    if not keeps and key in held.absent.doubtful and key in held.registers:
        if not held.absent.near:
            _offer(held, key, told, reading)
        return whole(dict(told.entries)) or held.store.veiled.get(key)
    if not keeps and key in held.absent.doubtful:
        return _latest(held, key, told, reading)
    if not keeps and holds(held, key):
        return held.visible(key, reading)  # it came by a write meanwhile
    listening, held.listening = held.listening, False
    try:
        _offer(held, key, told, reading)
        if keeps:
            del held.absent.asked[key]
            if key in held.absent.doubtful:  # own writes were hidden until now
                for each, entry in _told(held, key).items():
                    # The member accounts for what the question has named. So that was removed if it is not told.
                    if each not in dict(told.entries) and came.get(each, 0) < told.number:
                        note(held, each, entry)
                        held.replace(each, None, entry, reading, remote=False)
                mine = held.store.entries.get(key)
                del held.absent.doubtful[key]
                if not refresh(held, key, None, reading) and mine is not None and mine[STATE] == LIVE:
                    held.store.show(key, mine)
    finally:
        held.listening = listening
    found = held.visible(key, reading)
    if not keeps:
        forget(held, key, reading, silent=True)
    return found


def _offer(held: LWWMap, key: Key, told: Answer, reading: Reading) -> None:
    listening, held.listening = held.listening, False
    try:
        for each, entry in told.entries:
            if named(each) == key or space_of(each) is not None:  # also a dead one: an announced load must be newer
                mine = held.store.entries.get(each)
                if mine is None:
                    held.absent.has_come(key, each)
                elif mine[STATE] == DEAD != entry[STATE] and mine[:2] == entry[:2] and mine[TOUCH] < entry[TOUCH]:
                    held.replace(each, None, mine, reading, remote=False)  # it expired here, and was touched elsewhere
                held.offer(each, entry, reading, None, answers=True)
    finally:
        held.listening = listening


def trust(held: LWWMap, key: Key, reading: Reading) -> None:
    """All members are partial, and each has told what it holds of the counter `key`. So no more can be known."""
    if key in held.registers and not held.absent.near and held.absent.asked.pop(key, None) is not None:
        held.absent.doubtful.pop(key, None)
        refresh(held, key, None, reading)


def prolong(held: LWWMap, key: Key, told: Answer, expires_at: int, reading: Reading) -> None:
    """Touch what an answer has told, and what `learn` did not keep. The touch stays here until others have it.

    Newer entries may exist, so no lookup finds these.
    """
    absent, listening = held.absent, held.listening
    held.listening = False
    try:
        absent.doubtful.pop(key, None)
        refresh(held, key, None, reading)
        for each, entry in told.entries:
            if named(each) == key and entry[STATE] != DEAD:
                held.offer(each, entry, reading, None, answers=True)
        held.touch(key, expires_at, reading)
    finally:
        absent.doubt(key)
        held.store.conceal(key)
        held.listening = listening


def _latest(held: LWWMap, key: Key, told: Answer, reading: Reading) -> Entry | None:
    """The greater one of an own write and the entry of an answer, or None if that is not visible."""
    mine, theirs = held.store.entries.get(key), dict(told.entries).get(key)
    entry = theirs if mine is None or (theirs is not None and beats(theirs, mine)) else mine
    return entry if entry is not None and held.may_show(key, entry, reading) else None


# ---- instead of sessions --------------------------------------------------------------------------------------------


def take_over(held: LWWMap, rows: Mapping[int, int], reading: Reading) -> None:
    """Account for the writes up to `rows` (origin -> stamp), and forget what is held: it may be out of date.

    Own writes that are still to be sent stay, but no lookup finds them. Once another member has them, they go, too.
    """
    context, absent = held.context, held.absent
    absent.uncounted = None
    for key in dict.fromkeys(map(named, held.store.entries)):
        if space_of(key) is None:  # the clear of a namespace is true, even if a later one is unknown here
            evict(held, key, reading)
    for origin, now in rows.items():
        if now > context.reach(origin):
            context.know(origin)
            context.advance(origin, now)
            # The last write may be any of these. So others take this row for a gap, and their pull finds the truth. A
            # row with an earlier one made full members account for a write that they lacked (seed 1150000088).
            context.note_last(origin, now)
            held.log.cut(origin, now)
    _raise(absent.forgotten, rows)
    held.counting.clear()  # the counters may have been removed, and others would ignore what is added to old registers
    absent.asked.clear()  # an answer that is under way may be older than these rows
    newest = max(rows.values(), default=0)
    held.clock.accept(newest)
    held.forgotten.add_all(newest)


def settle(held: LWWMap, reading: Reading) -> None:
    """Forget the own writes that were kept only to be sent, and that another member has now."""
    for key in [key for key in held.absent.doubtful if not owes(held, key)]:
        del held.absent.doubtful[key]
        forget(held, key, reading)


def pruned_after(held: LWWMap, mark: int) -> list[Key]:
    """The keys of entries that are newer than the stamp `mark`. This replica has no row of their writers any more."""
    frontier = held.context.frontier
    return [key for key, entry in held.store.entries.items() if entry[STAMP] > mark and entry[ORIGIN] not in frontier]


def unaccounted(held: LWWMap) -> list[Key]:
    """The keys of the entries for which this replica does not account. They came from a disk or by an answer."""
    return [key for key, entry in held.store.entries.items() if not held.context.covers(*entry[:2])]


def written_by(held: LWWMap, origin: int, lo: int) -> list[Key]:
    """The keys of the entries that `origin` has written or touched after the stamp `lo`."""
    return [
        key
        for key, entry in held.store.entries.items()
        if (entry[ORIGIN] == origin and entry[STAMP] > lo) or (entry[TOUCHER] == origin and entry[TOUCH] > lo)
    ]
