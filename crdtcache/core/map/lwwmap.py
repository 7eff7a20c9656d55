"""The replicated map. It applies the rules O1 to O5 and C1 to its store, context, log and digest.

Every entry that arrives is an offer, whether from a slice or from a session. One method applies the rules to all of
them (`offer`). Every change of an entry goes through `replace`, which keeps store, digest and events in step.

Above 400 lines because each way in which an entry changes is here, beside its rule.

Decision: these four structures change only together, and only here. Refused: each message handler changes the parts
that it needs. That is how a published Merkle root was left stale after a merge.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from enum import IntEnum
from itertools import islice

from crdtcache.core.clock import COUNTER_BITS, STEP, Clock, Guard, Reading, stamp_ms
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
    TOUCHER,
    VALUE,
    Entry,
    Key,
    Value,
    Version,
    beats,
    cleared,
    dead_entry,
    expired_entry,
    merge,
    order_of,
)
from crdtcache.core.map import counters, partial
from crdtcache.core.map.context import Context
from crdtcache.core.map.digest import Digest
from crdtcache.core.map.large import LargeValues
from crdtcache.core.map.loads import Forgotten
from crdtcache.core.map.log import Log
from crdtcache.core.map.spaces import Spaces, space_key, space_of
from crdtcache.core.map.store import Store
from crdtcache.core.outcome import Change
from crdtcache.tuning import Tuning

__all__ = ["UNSETTLED", "LWWMap", "Verdict"]


class Verdict(IntEnum):
    """The result of an offer."""

    MERGED = 1  # O1: the same version is held
    BEATEN = 2  # O2: a greater entry is held
    GONE = 3  # O3: live, covered, not held: it was removed here
    TAKEN = 4  # O4: stored
    IGNORED = 5  # O4's exception: a covered tombstone without an entry to remove
    PARKED = 6  # its stamp is ahead of local time: it may be accepted later
    REJECTED = 7  # its stamp is absurdly far ahead
    FULL = 8  # it would need a dot beyond the cap


_UNREAD = Reading(0, 0)  # for the change to a live entry, which needs no clock
_AHEAD = {Guard.PARK: Verdict.PARKED}  # all others are rejected
_MOST_LACKING = 65_536
UNSETTLED = (Verdict.PARKED, Verdict.REJECTED, Verdict.FULL)


class LWWMap:
    """The map of one replica. Its own writes have the origin `origin`."""

    def __init__(
        self, origin: int, tuning: Tuning, store: Store, seed: int, largest: int = 64_000_000, *, near: bool = False
    ) -> None:
        self.origin = origin
        self.tuning = tuning
        self.store = store
        self.large = LargeValues(store, tuning.inline_bytes, largest)
        self.clock = Clock(tuning.max_drift_ms, tuning.reject_ms)
        self.context = Context(tuning.dots_per_origin)
        self.log = Log(tuning.log_records)
        self.log.column(origin, 0)  # it is complete from the beginning, whatever is pruned before the first write
        self.digest = Digest(store.entries, seed)
        self._frontier, self._last = self.context.frontier, self.context.last
        self._frontier[origin] = 0
        # Tombstones with the monotonic time at which they died here. Each queue is in that order.
        self.deleted: dict[Key, int] = {}
        self.lapsed: dict[Key, int] = {}
        self.aged: dict[Key, int] = {}  # entries that had been dead for long when they came here
        # Expired by the local clock, but not yet by the slowest clock that was heard (D2): each with the stamp of the
        # lease that has expired, because the key may be written again meanwhile.
        self.overdue: OrderedDict[Key, int] = OrderedDict()
        self.valued: list[Key] = []  # of these, those that may still have a value, in the same order
        self.joined_ns: int | None = None  # when this replica first met a member
        self.restored_ns: int | None = None  # when it read a disk, unless it is isolated
        self.clearing: list[Key] = []  # keys that a running clear has not looked at yet
        self.clears_all = False  # these are all keys, whatever `clearing` holds
        self.changes: list[Change] = []
        self.listening = False
        # The greatest own stamp that any peer was sent. An own write above it can be lost without being seen.
        self.sent = 0
        # Own writes up to this stamp are also held by a fork of this process.
        self.shared = 0
        # No other node ever heard of an entry here. Neither this process nor earlier ones on its disk had a network.
        self.isolated = False
        self.overwritten = self.evicted = self.expired = self.unsafe_gc = 0
        self.conflicts: list[tuple[Key, Version, Version]] = []  # the latest overwritten ones: key, winner, loser
        # Writes may come without their values (E9). `lacking` has the keys of those that this replica will ask for.
        # `missed` has those that no member could give.
        self.lacking: dict[Key, None] = {}
        self.missed: deque[Key] = deque(maxlen=_MOST_LACKING)
        self.forgotten = Forgotten(self.digest)
        self.absent = partial.Absent(near=near)
        self.partial = False
        if near:
            self.become_partial(near=True)
        self.spaces = Spaces()
        self.registers: dict[Key, dict[Key, None]] = {}  # of each counter, dead ones included (`map.counters`)
        self.counting: dict[Key, Key] = {}  # the register of each counter to which this process adds
        self.replaced = 0  # how many changes of entries there were, and new writes that a partial replica did not store
        self.unsaved: dict[Key, Entry | None] | None = None  # changed since the last checkpoint; None: without a disk
        self.spill: Callable[[Key, Entry], bool] | None = None  # keeps an evicted value for the disk, if it has room

    def renamed(self, origin: int) -> None:
        """Continue under another origin, which holds and accounts for the same. Earlier writes keep the old origin."""
        self.origin = origin
        self._frontier.setdefault(origin, 0)
        self.log.column(origin, 0)
        self.sent = self.absent.accounted = 0
        self.counting.clear()

    def become_partial(self, *, near: bool = False) -> None:
        """From now on, this replica may forget entries outright, so nothing follows from their absence (E4)."""
        self.partial = self.store.forgets = True
        self.forgotten.need_all()
        self.absent.near = near
        if near:
            self.absent.uncounted = None
        self.absent.unseen.extend(reversed(self.store.entries))  # the earliest ones go first
        self.lacking.clear()
        self.missed.clear()

    def become_full(self) -> None:
        """Forget nothing outright any more. The caller drops the context, which covers what was forgotten."""
        self.partial = self.store.forgets = False
        self.log.limit(self.tuning.log_records)
        # No answer will come that shows the keys with own writes again. `removal.clear_step` does it.
        self.clearing += [each for key in self.absent.doubtful for each in (key, *self.registers.get(key, ()))]
        self.absent = partial.Absent(near=False)

    def begin_empty(self) -> object:
        """Become a partial map that holds nothing. Returns all that was here. It was neither read nor changed."""
        before, store = dict(self.__dict__), self.store
        seed, largest, last = self.digest.seed, self.large.largest, self.clock.last
        listening, spill = self.listening, self.spill
        store = type(store)(store.maxsize, store.max_bytes)
        LWWMap.__init__(self, self.origin, self.tuning, store, seed, largest, near=True)
        self.clock.last, self.listening, self.spill = last, listening, spill
        return before

    # ---- own operations -------------------------------------------------------------------------------------------

    def put(self, key: Key, value: Value, expires_at: int, wall_ms: int) -> int:
        """Write a value (C1). Returns its stamp."""
        clock, origin = self.clock, self.origin
        stamp = (clock.last | (STEP - 1)) + 1
        if wall_ms << COUNTER_BITS > stamp:
            stamp = wall_ms << COUNTER_BITS
        clock.last = stamp
        entry = (stamp, origin, stamp, origin, expires_at, stamp, LIVE, value)
        self.write(key, entry, self.store.entries.get(key), _UNREAD)
        return stamp

    def delete(self, key: Key, reading: Reading) -> tuple[Version, bool]:
        """Write a tombstone, also for an absent key (D1). Returns its version, and whether a value was visible here."""
        old = self.store.entries.get(key)
        shown = self.visible(key, reading) is not None
        stamp = self.clock.issue(reading.wall_ms, old[STAMP] if old is not None else 0)
        # A second delete in a row still names the write that the first one removed.
        removed = None if old is None else (old[VALUE] if old[STATE] == DEAD and old[VALUE] else old[:2])
        self.write(key, dead_entry(stamp, self.origin, removed), old, reading)  # type: ignore[arg-type]
        return Version(stamp, self.origin), shown

    def touch(self, key: Key, expires_at: int, reading: Reading) -> bool:
        """Write a new lease for a visible entry (D3). Its version stays. Returns whether the entry was there."""
        whole = self.visible(key, reading)
        if whole is None:
            return False
        parts = counters.parts(self, key, reading.wall_ms) if key in self.store.counted else {key: whole}
        for each, old in parts.items():
            stamp = self.clock.issue(reading.wall_ms, max(old[STAMP], old[TOUCH]))
            entry = (old[STAMP], old[ORIGIN], stamp, self.origin, expires_at, *old[AS_OF:])
            self.replace(each, entry, old, reading, remote=False)
            self.log.append(self.origin, stamp, each, order_of(old))
            self._own(stamp)
        return True

    def log_again(self, keys: Sequence[Key], reading: Reading) -> None:
        """Send the entries of `keys` as if they had just been touched. An earlier origin may not have sent them.

        Only as many are sent as half of the log has room for: the last ones.
        """
        for key in keys[-self.log.cap // 2 :]:
            old = self.store.entries[key]
            stamp = self.clock.issue(reading.wall_ms, max(old[STAMP], old[TOUCH]))
            entry = (*old[:TOUCH], stamp, self.origin, *old[EXPIRES:])
            self.replace(key, entry, old, reading, remote=False, silent=True)
            if key in self.absent.doubtful:
                self.store.hide(key)
            self.log.append(self.origin, stamp, key, order_of(old))
            self._own(stamp)

    def clear(self, reading: Reading) -> Version:
        """Clear every entry that was written before this instant, on all nodes (D5)."""
        stamp = self.clock.issue(reading.wall_ms)
        self.log.append(self.origin, stamp, None)
        self._own(stamp)
        self.raise_clear_mark((stamp, self.origin))
        return Version(stamp, self.origin)

    def mark_of(self, key: Key) -> tuple[int, int]:
        """The version of the latest clear that concerns `key`. Entries at or below it are removed."""
        mark = self.context.clear_mark
        return max(mark, self.spaces.mark_of(key)) if self.spaces.marks else mark

    def removes(self, key: Key, entry: Entry) -> bool:
        """Whether a clear removes `entry`, or the removal of its counter does."""
        return cleared(entry, self.mark_of(key)) or (entry[STATE] == COUNT and counters.removed(self, key, entry))

    def removers(self, key: Key) -> list[Key]:
        """The keys of entries that may have removed an absent `key`: of its counter, and clears of its namespace."""
        found = [each for each in counters.relatives(key) if each in self.store.entries]
        mark = self.spaces.mark_of(key)
        return found + [space_key(name) for name, version in self.spaces.marks.items() if version == mark]

    def visible(self, key: Key, reading: Reading) -> Entry | None:
        """The live or ghost entry of `key`, unless it was cleared, or has expired by the local clock."""
        if key in self.absent.doubtful:
            return None
        total = self.store.counted.get(key)
        if total is not None:  # it has the times of different parts, and no clear removes any of these
            return total if not 0 < total[EXPIRES] <= reading.wall_ms else None
        entry = self.store.entries.get(key)
        return entry if entry is not None and self.may_show(key, entry, reading) else None

    def may_show(self, key: Key, entry: Entry, reading: Reading) -> bool:
        """Whether `entry` is live or a ghost, and was neither cleared nor has expired by the local clock."""
        if entry[STATE] in (DEAD, LOADING) or 0 < entry[EXPIRES] <= reading.wall_ms:
            return False
        return not cleared(entry, self.mark_of(key))

    def evict(self, key: Key, reading: Reading) -> bool:
        """Drop a value from memory (D4). Version and digest stay the same, and nothing is sent."""
        old = self.store.entries.get(key)
        if old is None or old[STATE] != LIVE or key in self.store.counted:
            return self.store.hide(key)  # an earlier value, while that of the entry is on its way
        if self.partial:
            partial.evict(self, key, reading)
            return True
        self.evicted += 1
        self.replace(key, self.large.ghost_of(old), old, reading, remote=False)
        return True

    def write(self, key: Key, entry: Entry, old: Entry | None, reading: Reading) -> None:
        """Store and log an own write. It replaces `old`, the entry that is held."""
        stamp, origin = entry[STAMP], self.origin
        if self.absent.doubtful and entry[STATE] in (LIVE, DEAD):
            self.absent.doubtful.pop(key, None)  # nothing that was forgotten is newer
        if old is not None and old[ORIGIN] != origin:
            # O5 for the replaced entry. It may exceed the cap, because own writes are always possible.
            self.context.leave_dot(old[STAMP], old[ORIGIN])
        self.replace(key, entry, old, reading, remote=False)
        self.log.append(origin, stamp, key, order_of(entry) if entry[AS_OF] != stamp else None)
        self._frontier[origin] = self._last[origin] = stamp

    def _own(self, stamp: int) -> None:
        """C1 for a touch or a clear."""
        self._frontier[self.origin] = self._last[self.origin] = stamp

    # ---- offers: O1..O5 -------------------------------------------------------------------------------------------

    def offer(  # noqa: C901 the rules O1 to O5, in their order
        self,
        key: Key,
        entry: Entry,
        reading: Reading,
        slowest_ms: int | None,
        *,
        upto: tuple[int, int] = (0, 0),
        capped: bool = False,
        answers: bool = False,
    ) -> Verdict:
        """Apply the rules O1 to O5 to an entry from a slice or a session.

        `slowest_ms` is the slowest clock of D2. `upto` is an (origin, stamp) that the caller is about to cover.

        `capped` limits the dots. It is set for slices after a gap, because a peer may send any number of them. Sessions
        are not capped: the peer's index bounds their offers, and the rows at the end cover the dots. With the cap, two
        replicas could never end a session if each had overwritten more than 4,096 keys of the other beyond their logs.

        `answers`: a partial replica has asked for the entry, so it is no news that its version is covered (E6).
        """
        stamp, origin, touch, _, expires, as_of, state, value = entry
        if state == DEAD and expires > reading.wall_ms + self.tuning.max_drift_ms:
            # Some node has a clock that is ahead, and let this entry die too early. So the expiry tells nothing.
            expires, entry = 0, (*entry[:EXPIRES], 0, *entry[AS_OF:])
        newest = max(stamp, touch)
        if newest >> COUNTER_BITS > reading.wall_ms + self.tuning.max_drift_ms:
            return _AHEAD.get(self.clock.judge(newest, reading.wall_ms), Verdict.REJECTED)
        if origin == self.origin and stamp > self._frontier[origin]:
            return Verdict.REJECTED  # not written by this process: another one uses its identity
        context = self.context
        held = self.store.entries.get(key)
        removed = value if state == DEAD and value.__class__ is tuple else None
        if held is not None and held[STAMP] == stamp and held[ORIGIN] == origin:  # O1
            merged = merge(held, entry)
            if merged is not held:
                self._leave_dots(upto, removed, capped=False)
                self.clock.accept(newest)
                self._take(key, merged, held, reading)
            return Verdict.MERGED
        if self.partial and not answers and not partial.takes(self, key, entry, held):
            self.replaced += not self.context.covers(stamp, origin)  # it is news, although nothing is stored
            self.clock.accept(newest)
            return Verdict.IGNORED
        if held is not None and state == COUNT:
            entry, later = counters.with_later_lease(entry, held), counters.with_later_lease(held, entry)
            if later is not held and beats(held, entry):
                self.clock.accept(newest)
                self.replace(key, later, held, reading, remote=True)
                held = later
        covered = context.covers(stamp, origin) and not answers
        if (
            (held is not None and beats(held, entry))
            or ((as_of <= context.clear_mark[0] or self.spaces.marks) and cleared(entry, self.mark_of(key)))
            or (state == COUNT and counters.removed(self, key, entry))
        ):  # O2
            # Even if it is covered: the removal that it made may be unknown here, if the greater entry came by a slice.
            if not self._leave_dots(upto, entry[:2], removed, capped=capped):
                return Verdict.FULL
            if held is not None and not covered:
                self._lost(key, held, entry, remote=True)
            self.clock.accept(newest)
            self.large.beaten(key, entry)
            return Verdict.BEATEN
        if covered:
            if state != DEAD:  # O3
                return Verdict.GONE
            if held is None:
                return Verdict.IGNORED if self._leave_dots(upto, removed, capped=capped) else Verdict.FULL
        # A held entry is covered. Only the entry that it replaces, or that its writer removed, may need a dot.
        replaced = held[:2] if held is not None else None
        if (replaced or removed) and not self._leave_dots(upto, replaced, removed, capped=capped):
            return Verdict.FULL
        if held is not None and held[STAMP] > self.sent and replaced != removed:
            self._lost(key, entry, held, remote=False)
        self.clock.accept(newest)
        lapsed = expires <= reading.wall_ms and state != DEAD and self.has_lapsed(entry, reading, slowest_ms)
        self._take(key, expired_entry(entry) if lapsed else entry, held, reading)  # O4
        return Verdict.TAKEN

    def _take(self, key: Key, entry: Entry, held: Entry | None, reading: Reading) -> None:
        """Store an entry in the place of `held`. If its value is on its way, lookups show the one before until then."""
        large = self.large
        if (
            entry[STATE] == GHOST
            and (held is None or held[:2] != entry[:2])
            and large.is_wanted(entry, reading.wall_ms)
        ):
            former = self.store.shown(key) if key not in self.store.counted else None
            self.replace(key, entry, held, reading, remote=True, silent=True)
            large.expect(key, entry, former)
        elif large.awaited and entry[STATE] == LIVE and large.is_awaited(key) and held is not None:
            self.end_wait(key, entry, reading)
        else:
            self.replace(key, entry, held, reading, remote=True)
            if entry[STATE] == GHOST and not self.partial and (held is None or held[:2] != entry[:2]):
                self.lack(key)
        if key in self.absent.doubtful or (self.clearing and cleared(entry, self.mark_of(key))):
            self.store.hide(key)  # a clear has not come to the key yet

    def fill(self, key: Key, value: Value, reading: Reading) -> None:
        """The value of the ghost that is held for `key` has come. The write was accepted before, so no rule applies."""
        ghost = self.store.entries[key]
        self._take(key, (*ghost[:STATE], LIVE, value), ghost, reading)

    def lack(self, key: Key) -> None:
        """The latest write of `key` came without its value."""
        if len(self.lacking) < _MOST_LACKING:
            self.lacking[key] = None

    def end_wait(self, key: Key, entry: Entry, reading: Reading) -> None:
        """The awaited value of `key` is here, in `entry`; or `entry` is still a ghost, and no node has the value."""
        self.large.settle(key)
        former = self.store.former.get(key)
        self.replace(key, entry, self.store.entries[key], reading, remote=True, silent=True)
        if entry[STATE] == GHOST:
            self.store.hide(key)
        if self.listening:
            self.changes.append(Change("set", key, entry, former, remote=True))

    def _leave_dots(self, upto: tuple[int, int], *versions: tuple[int, int] | None, capped: bool) -> bool:
        """O5: cover each version that neither the frontier nor `upto` covers. False if the cap forbids it."""
        context = self.context
        origin, limit = upto
        needed = [
            version
            for version in versions
            # Own versions are always covered. One beyond the own frontier was never written.
            if version is not None and version[1] != self.origin and (version[1] != origin or version[0] > limit)
        ]
        for version in needed:
            if capped and not context.has_room(*version):
                return False
        for version in needed:
            context.leave_dot(*version)
        return True

    def _lost(self, key: Key, winner: Entry, loser: Entry, *, remote: bool) -> None:
        """Count a value that lost against a write that did not know it. `remote`: the winner was written here."""
        if (winner if remote else loser)[ORIGIN] != self.origin or loser[STATE] in (DEAD, COUNT, LOADING):
            return
        self.overwritten += 1
        self.conflicts = [*self.conflicts[-19:], (key, Version(*winner[:2]), Version(*loser[:2]))]
        if self.listening:
            self.changes.append(Change("overwritten", key, winner, loser, remote))

    def gone(self, key: Key, version: tuple[int, int], reading: Reading) -> bool:
        """The peer answered GONE: forget exactly that version. Returns whether it was held."""
        held = self.store.entries.get(key)
        if held is None or held[:2] != version or held[STATE] == DEAD:
            return False
        if not self.forget(key, held, reading):
            self.replace(key, dead_entry(*version, as_of=held[AS_OF]), held, reading, remote=True)
        return True

    # ---- going ----------------------------------------------------------------------------------------------------

    def only_here(self, entry: Entry) -> bool:
        """Whether only this process can hold `entry`, if it has met no peer: written here since the last fork.

        In a map that was always isolated, entries of earlier processes count, too.
        """
        inherited = self.isolated and entry[ORIGIN] != self.origin
        return inherited or (entry[ORIGIN] == self.origin and entry[STAMP] > self.shared)

    def has_lapsed(self, entry: Entry, reading: Reading, slowest_ms: int | None) -> bool:
        """D2: whether `entry` has expired by the local clock and by the slowest one heard (None: none was heard)."""
        expires = entry[EXPIRES]
        lapsed = bool(expires) and slowest_ms is not None and expires <= min(reading.wall_ms, slowest_ms)
        return lapsed and expires > self.doubted_until_ms(reading)

    def doubted_until_ms(self, reading: Reading) -> int:
        """D2: entries that expired until this time, in Unix ms, may not die yet. 0 if none has to wait.

        They had expired before this replica met a member, as those of an old disk have. Other members may have touched
        them in time. The members that are met first may not know that, because they have started beside this one.
        A replica without peers of its own waits as long for the first member to call it.
        """
        begun_ns = self.joined_ns if self.joined_ns is not None else self.restored_ns
        if begun_ns is None:
            return 0
        since_ms = (reading.mono_ns - begun_ns) // 1_000_000
        return reading.wall_ms - since_ms if since_ms < self.tuning.min_dead_age_ms else 0

    def forget(self, key: Key, entry: Entry, reading: Reading) -> bool:
        """Forget an entry, if its version and the one that it removed stay covered (O5). Returns whether it did."""
        removed = entry[VALUE] if entry[STATE] == DEAD and entry[VALUE].__class__ is tuple else None
        if not self._leave_dots((0, 0), entry[:2], removed, capped=True):
            return False
        if self.partial:
            partial.note(self, key, entry)
        elif entry[STATE] == DEAD:
            self.forgotten.add(key, entry[AS_OF])
        self.replace(key, None, entry, reading, remote=True)
        return True

    def raise_clear_mark(self, mark: tuple[int, int]) -> bool:
        """Hide every entry at or below `mark`; `removal.clear_step` forgets them in steps. False if the mark is old."""
        if mark <= self.context.clear_mark:
            return False
        self.context.clear_mark = mark
        self.clock.accept(mark[0])
        self.store.hide_all()
        # `clear_step` lists all keys. A member that sends thousands of clears must not cause thousands of lists.
        self.clearing, self.clears_all = list(islice(self.store.entries, 1)), True
        return True

    def hide_cleared(self) -> None:
        """Hide the keys of namespaces that were cleared since the last call. Call it before the lock is released."""
        if self.spaces.fresh:
            self.clearing += self.spaces.hide(self.store)

    def expiry_of(self, key: Key) -> int:
        """When the entry of `key` expires, in Unix ms; 0 for never, and for absent or dead entries."""
        entry = self.store.entries.get(key)
        return entry[EXPIRES] if entry is not None and entry[STATE] != DEAD else 0

    # ---- the primitive --------------------------------------------------------------------------------------------

    def replace(
        self, key: Key, entry: Entry | None, old: Entry | None, reading: Reading, *, remote: bool, silent: bool = False
    ) -> None:
        """Change one entry. Store, digest, tombstone queues and events follow."""
        self.replaced += 1
        if self.unsaved is not None:
            self.unsaved[key] = entry
        self.digest.change(key, old, entry)
        self.store.replace(key, entry, old)
        if not (self.listening or entry is None or entry[STATE] or (old is not None and old[STATE])) and not (
            self.registers and key in self.registers
        ):
            return  # most changes: a live entry takes the place of none or of a live one, and there is no handler
        was_dead = old is not None and old[STATE] == DEAD
        is_dead = entry is not None and entry[STATE] == DEAD
        if was_dead:
            for queue in self.dead():
                queue.pop(key, None)
        if entry is not None and is_dead:
            self._queue(entry, reading)[key] = reading.mono_ns
        if (was_dead or is_dead) and (space := space_of(key)) is not None:
            self.clearing += self.spaces.cleared(space, entry)
        counts = key in self.registers or counters.counter_of(key) is not None
        if counts and counters.follow(self, key, old, entry, reading, remote=remote):
            return
        if not self.listening or silent or (entry is not None and entry[STATE] == LOADING):
            return
        if entry is None or is_dead:
            # An entry that is cleared and still held was not told yet: `removal.clear_step` comes too late for it.
            if old is not None and old[STATE] not in (DEAD, LOADING) and not self.told_expired(key, old, reading):
                kind = "expired" if entry is not None and entry[EXPIRES] else "deleted"
                self.changes.append(Change(kind, key, entry or old, old, remote))
        elif entry[STATE] == GHOST and old is not None and old[:2] == entry[:2] and not self.removes(key, old):
            self.changes.append(Change("evicted", key, entry, old, remote))
        elif old is None or old[:2] != entry[:2]:
            self.changes.append(Change("set", key, entry, old, remote))
        elif self.told_expired(key, old, reading) and not 0 < entry[EXPIRES] <= reading.wall_ms:
            self.changes.append(Change("set", key, entry, None, remote))  # another node had touched it in time

    def told_expired(self, key: Key, entry: Entry, reading: Reading) -> bool:
        """Whether subscribers were told that `entry` has expired. It may die later (D2)."""
        return self.overdue.get(key) == entry[TOUCH] and 0 < entry[EXPIRES] <= reading.wall_ms

    def dead(self) -> tuple[dict[Key, int], ...]:
        """The queues of tombstones."""
        return self.aged, self.deleted, self.lapsed

    def _queue(self, entry: Entry, reading: Reading) -> dict[Key, int]:
        """The queue in which a tombstone waits to be forgotten.

        A tombstone that was older than `min_dead_age` when it came here does not wait that long again. Otherwise
        short-lived processes would hand it to each other, and none would ever collect it.
        """
        expires, tuning = entry[EXPIRES], self.tuning
        if reading.wall_ms - (expires or stamp_ms(entry[STAMP])) > tuning.min_dead_age_ms + tuning.max_drift_ms:
            return self.aged
        return self.lapsed if expires else self.deleted

    def check(self) -> None:
        """Raise AssertionError if an invariant of the data is broken. For tests and the simulator."""
        self.store.check()
        self.digest.check()
        self.log.check()
        self.context.check(self.origin)
        counters.check(self)
        assert not any(map(self.store.shown, self.absent.doubtful)), "a value that may be out of date is shown"
        entries = self.store.entries
        dead = {key for key, entry in entries.items() if entry[STATE] == DEAD}
        assert dead == {key for queue in self.dead() for key in queue}, "the dead are not all queued for collection"
        for key, entry in entries.items():
            assert max(entry[STAMP], entry[TOUCH]) <= self.clock.last, f"{key!r} is ahead of the clock"
            assert entry[ORIGIN] != self.origin or entry[STAMP] <= self.context.frontier[self.origin]
            assert entry[TOUCHER] or not entry[TOUCH], f"{key!r} has a lease without a toucher"
