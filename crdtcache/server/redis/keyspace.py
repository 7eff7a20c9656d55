"""The entries of a node as the commands of Redis clients read and change them.

Decision: clients see only values that this node has in memory. An evicted value is missing for them, as in Redis.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, islice
from typing import Final

from crdtcache.cache.hot_keys import AT_ONCE, PAUSE_NS, HotKeys
from crdtcache.config.units import MAX_MS, MISSING
from crdtcache.core.clock import Reading, stamp_ms
from crdtcache.core.entry import EXPIRES, ORIGIN, STAMP, TOUCH, VALUE, Entry, Key, Packed, Value
from crdtcache.core.map.counters import counter_of, fits
from crdtcache.core.map.digest import GROUP_BITS
from crdtcache.core.map.store import INDEX_BYTES, Store, weight
from crdtcache.core.replica import Replica
from crdtcache.errors import CounterError
from crdtcache.server.redis.conversion import name_of, text_of, text_or_bytes
from crdtcache.server.redis.protocol import whole_number
from crdtcache.server.redis.replies import CommandError
from crdtcache.values.format import PLAIN
from crdtcache.values.registry import read_data

__all__ = ["Keyspace"]

_TOO_LARGE: Final = "ERR string exceeds maximum allowed size (proto-max-bulk-len)"
_NO_NUMBER: Final = "ERR value is not an integer or out of range"
_SHORT: Final = 256  # bytes of a key that is certainly within the limit
_GROUPS: Final = 1 << GROUP_BITS
_LOOKED: Final = 1_000  # keys that one call of `scan` looks at, at least, though none of them has a value here


class Keyspace:
    """The entries of one node, for commands. The caller holds the lock of the node, and calls `begin` before and `end`
    after them.

    `as_keys` returns the keys that stand for a long one, the one to use first. `read` returns the value in a `Packed`
    or MISSING, and `usual_expiry` when an entry without an expiry of its own expires. `largest`: bytes of a value.
    `hot_keys` gets a sample of the lookups. `hits`, `misses` and `writes` are added to those of `Node.stats`.
    """

    def __init__(
        self,
        replica: Replica,
        as_keys: Callable[[object], list[Key]],
        read: Callable[[object], object],
        usual_expiry: Callable[[int], int],
        largest: int,
        hot_keys: HotKeys,
    ) -> None:
        self.hits = self.misses = self.writes = 0
        self._hot_keys = hot_keys
        self._to_note = 0  # lookups that the current sample still takes
        self._sample_ns = 0  # when the next sample begins
        self.largest = largest
        self.now_ms = 0
        self._reading = Reading(0, 0)
        self._own = replica
        #: Writes that wait for `end`: a text and when it expires, or the sum of a counter and what to add for it
        self._later: dict[Key, tuple[str | bytes | int, int]] = {}
        self._lasting = False  # entries have no ttl unless a command gives one, and `heard` is False
        self.heard = False  # someone listens to changes
        self._young = replica.store.young
        self._as_keys = as_keys
        self._read = partial(read_data, read)  # a registered `decode` may wait for a thread that waits for the lock
        self._usual_expiry = usual_expiry

    def begin(self, reading: Reading) -> None:
        """Commands until the next call happen at this moment."""
        self._reading = reading
        self.now_ms = reading.wall_ms
        if reading.mono_ns >= self._sample_ns:
            self._sample_ns, self._to_note = reading.mono_ns + PAUSE_NS, AT_ONCE
        self.heard = self._own.map.listening
        self._lasting = not self.heard and not self._usual_expiry(self.now_ms)

    def end(self) -> None:
        """Carry out the writes that wait. Call it before the lock is released.

        A pipeline often writes one key again and again, such as a counter. Its last value is enough, because
        the lock hides the others. If someone listens to changes, no write waits.
        """
        try:
            for key, (value, rest) in self._later.items():
                if value.__class__ is not int:
                    self._own.write(key, value, min(rest, MAX_MS), self.now_ms)
                elif rest:
                    self._own.add(key, rest, 0, self._reading)
        finally:
            self._later.clear()  # a write that failed once would fail again and again

    @property
    def _replica(self) -> Replica:
        """The replica, with every write so far."""
        if self._later:
            self.end()
        return self._own

    @property
    def _store(self) -> Store:
        return self._replica.store

    def key(self, name: bytes) -> Key:
        """The key that Python uses for `name`."""
        key = text_or_bytes(name)
        return key if len(name) <= _SHORT else self._as_keys(key)[0]

    def event_name(self, name: bytes) -> bytes:
        """The name that events have for `name`: another one if it is very long."""
        return name if len(name) <= _SHORT else name_of(self.key(name)) or name

    # ---- reading --------------------------------------------------------------------------------------------------

    def find(self, name: bytes, *, use: bool = True) -> tuple[object, int] | None:
        """The Python value of `name`, and when it expires in Unix ms (0: never); None if it is missing.

        `use`: whether this counts as a use, after which others are evicted first.
        """
        entry = (self._store.promote if use else self._store.shown)(self.key(name))
        if entry is None or 0 < entry[EXPIRES] <= self.now_ms:
            return None
        value: object = entry[VALUE]
        if value.__class__ is Packed:
            value = self._read(value)
        return None if value is MISSING else (value, entry[EXPIRES])

    def get(self, name: bytes) -> bytes | None:
        """The value of `name` as bytes, or None. Raises `CommandError` for a value that is no text."""
        key = self.key(name)
        value: object
        entry = self._young[key] if key in self._young else None  # noqa: SIM401 - `get` does not count as a use
        if key in self._later:
            value = self._later[key][0]
        elif entry is not None and not entry[EXPIRES] and entry[VALUE].__class__ is not Packed:
            value = entry[VALUE]
        else:
            found = self.find(name)
            if found is None:
                self.count(key, hit=False)
                return None
            value = found[0]
        self.count(key, hit=True)
        return text_of(value)

    def count(self, key: Key, *, hit: bool) -> None:
        """Count a lookup of a client."""
        if hit:
            self.hits += 1
        else:
            self.misses += 1
        if self._to_note:
            self._to_note -= 1
            self._hot_keys.note(key)

    def __contains__(self, name: bytes) -> bool:
        return self.expires(name) is not None

    def expires(self, name: bytes) -> int | None:
        """When `name` expires in Unix ms; 0 for never, None if it is missing."""
        entry = self._shown(name)
        if entry is None:
            return None
        value = entry[VALUE]  # a large one is decoded only if that can fail
        unreadable = value.__class__ is Packed and value[0] != PLAIN and self._read(value) is MISSING
        return None if unreadable else entry[EXPIRES]

    def _shown(self, name: bytes) -> Entry | None:
        """The entry that `find` reads. The map may hold a newer one, with a large value that is still on its way."""
        entry = self._store.shown(self.key(name))
        return None if entry is None or 0 < entry[EXPIRES] <= self.now_ms else entry

    def version(self, name: bytes) -> tuple[int, int, int, Value] | None:
        """Changes with each write of `name`, on any node. None if it is missing.

        The last part is the sum of a counter, else None. An increment that comes late changes only the sum.
        """
        entry = self._shown(name)
        if entry is None:
            return None
        counts = self.key(name) in self._store.counted
        return entry[STAMP], entry[ORIGIN], entry[TOUCH], entry[VALUE] if counts else None

    def idle_s(self, name: bytes) -> int:
        """Seconds since the write of `name`. The cache does not note when an entry was read."""
        entry = self._shown(name)
        return 0 if entry is None else max(0, self.now_ms - stamp_ms(entry[STAMP])) // 1_000

    def memory(self, name: bytes) -> int:
        """The bytes that the entry of `name` takes."""
        entry = self._shown(name)
        return 0 if entry is None else INDEX_BYTES + weight(self.key(name)) + weight(entry[VALUE])

    # ---- writing --------------------------------------------------------------------------------------------------

    def put(self, name: bytes, text: bytes, expires: int | None = None) -> None:
        """Store `text`. `expires` in Unix ms, 0 for never, None for the time to live of the node."""
        if len(text) > self.largest:
            raise CommandError(_TOO_LARGE)
        self.writes += 1
        value = text_or_bytes(text)
        if expires is None and self._lasting:  # the most common write
            key = self.key(name)
            self._later.pop(key, None)
            self._later[key] = value, 0
        else:
            self._put(name, value, expires)

    def put_all(self, names: list[bytes], values: list[bytes]) -> None:
        """Store several values, or none if one of them is too large."""
        self.check_size(max(map(len, values)))
        later = self._later
        for name, text in zip(names, values, strict=True):
            if self._lasting and len(name) <= _SHORT:
                try:
                    key, value = name.decode(), text.decode()
                except UnicodeDecodeError:
                    self.put(name, text)
                else:  # as in `put`, without its calls
                    later.pop(key, None)
                    later[key] = value, 0
                    self.writes += 1
            else:
                self.put(name, text)

    def check_size(self, size: int) -> None:
        """Raises `CommandError` for a value that is too large."""
        if size > self.largest:
            raise CommandError(_TOO_LARGE)

    def _put(self, name: bytes, value: str | bytes, expires: int | None) -> None:
        if expires is None:
            expires = 0 if self._lasting else self._usual_expiry(self.now_ms)
        if 0 < expires <= self.now_ms:
            self.delete(name)
            return
        key = self.key(name)
        self._later.pop(key, None)  # the keys stay in the order of their last writes
        self._later[key] = value, expires
        if self.heard:
            self.end()

    def add(self, name: bytes, delta: int, overflow: str) -> int:
        """Add `delta` to a whole number, which is 0 if `name` is missing, and return the sum. The expiry stays.

        The increments of all nodes add up. The sum has those that have arrived here.

        Raises `CommandError` for a value that is no whole number, and with the text `overflow` beyond 64 bits.
        """
        self.writes += 1
        key = self.key(name)
        total, rest = self._later.get(key, ("", 0))
        if total.__class__ is int and fits(total + delta) and fits(rest + delta):
            del self._later[key]
            self._later[key] = total + delta, rest + delta
            return total + delta
        found = self.find(name)
        if found is not None and found[0].__class__ is not int:
            number = whole_number(text_of(found[0]))
            if number is None:
                raise CommandError(_NO_NUMBER)
            if found[0].__class__ is bytes:  # Python reads no number in them
                self._replica.write(key, number, found[1], self.now_ms)
        try:
            total = self._replica.add(key, delta, self._usual_expiry(self.now_ms), self._reading)
        except CounterError:  # the first case: this node has evicted the value, and it is no number
            raise CommandError(_NO_NUMBER if found is None else overflow) from None
        if not self.heard:
            self._later[key] = total, 0
        return total

    def touch(self, name: bytes, expires: int) -> None:
        """Let `name` expire at this Unix ms, 0 for never. A time that is over deletes it."""
        if 0 < expires <= self.now_ms:
            self.delete(name)
        else:
            self._replica.touch(self.key(name), min(expires, MAX_MS), self._reading)

    def copy(self, source: bytes, target: bytes) -> None:
        """Store the value of `source`, of any Python type, under `target`, with its expiry."""
        entry = self._shown(source)
        assert entry is not None, "the caller has found it"
        self.writes += 1
        self._replica.put(self.key(target), entry[VALUE], entry[EXPIRES], self._reading)

    def delete(self, name: bytes) -> bool:
        """Delete `name` on every node. Returns whether it was here."""
        here = name in self
        for key in self._as_keys(text_or_bytes(name)):
            self._replica.delete(key, self._reading)
        return here

    def clear(self) -> None:
        """Delete everything on every node."""
        self._replica.clear(self._reading)

    # ---- all keys -------------------------------------------------------------------------------------------------

    def __len__(self) -> int:
        return self._store.live

    @property
    def used_bytes(self) -> int:
        """The accounted memory of all entries."""
        return self._store.bytes

    @property
    def evicted(self) -> int:
        """How many values had to leave this node's memory."""
        return self._replica.map.evicted

    @property
    def expired(self) -> int:
        """How many entries have expired."""
        return self._replica.map.expired

    @property
    def most_bytes(self) -> int:
        """The limit of `used_bytes`; 0 for none."""
        return self._store.max_bytes or 0

    @property
    def expiring(self) -> int:
        """About how many keys expire."""
        return len(self._store.expiring)

    def _keys(self) -> list[Key]:
        store, now = self._store, self.now_ms
        # A list, because readers in other threads may change the order meanwhile.
        entries = [*store.old.items(), *store.young.items(), *store.counted.items()]
        return [key for key, entry in entries if not 0 < entry[EXPIRES] <= now]

    def names(self) -> Iterator[bytes]:
        """The names of all keys that are text or bytes."""
        return _names(self._keys())

    def any_name(self) -> bytes | None:
        """The name of a random key, or None."""
        for _ in range(100):  # it may have expired, or be no text
            number = random.randrange(self._store.live or 1)
            keys = chain(self._store.old, self._store.young, self._store.counted)
            for name in _names(islice(keys, number, number + 1)):
                if name in self:
                    return name
        return next(self.names(), None)

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """About `count` names from `cursor` on, and the next cursor. 0 begins, and 0 is the end.

        The cursor is a group of keys in the digest. A key never leaves its group. So a key that is here all the time is
        returned, whatever is written or deleted meanwhile.
        """
        held, most = self._replica.map, _LOOKED + 10 * count
        entries, registers = held.store.entries, held.registers
        found: list[bytes] = []
        while cursor < _GROUPS and len(found) < count and most > 0:
            keys = held.digest.keys_of_group(cursor)
            for key in keys:
                counter = counter_of(key)
                # A counter has several entries, and is found with the first one.
                if counter is None or (counter not in entries and next(iter(registers[counter])) == key):
                    name = name_of(key if counter is None else counter)
                    if name is not None and name in self:
                        found.append(name)
            most -= len(keys)
            cursor += 1
        return (cursor if cursor < _GROUPS else 0), found


def _names(keys: Iterable[Key]) -> Iterator[bytes]:
    return (name for key in keys if (name := name_of(key)) is not None)
