"""The writing half of a node's mapping.

A write first checks key and value, so a write that raises has changed nothing. Then it changes the replica
(`LocalState._change`). Peers get it later. Without a driver, before `start()` and after `close()`, writes also do the
driver's regular work.

Decision: conditions (`if_absent`, `if_present`, `keep_ttl`, `add`, `setdefault`) are checked on this node only. A check
on all nodes would have to wait for them, and no write of this cache ever waits.

Above 400 lines because every way to change the cache is here, with its example.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Iterable, Mapping, MutableMapping
from datetime import datetime
from functools import partial
from typing import Any, Final, Self, TypeVar, cast, overload

from crdtcache.cache.counter import Counter
from crdtcache.cache.reading import SHORT_KEY, K, Lookup, V, several
from crdtcache.config.units import DEFAULT, MAX_MS, MISSING, Default, Seconds, milliseconds, moment_ms
from crdtcache.core.clock import Reading, stamp_ms
from crdtcache.core.entry import EXPIRES, LIVE, LOADING, STATE, VALUE, Key, Value, Version
from crdtcache.core.map.counters import number_of
from crdtcache.process.forks import notice, same_process

__all__ = ["FOR_LOADERS", "REQUIRED", "LocalMap"]

D = TypeVar("D")

log = logging.getLogger("crdtcache")

REQUIRED: Final = object()  # `pop` without a default; MISSING may be one
FOR_LOADERS: Final = (
    "announce",
    "decoded",
    "encoded",
    "began",
    "begin_fetch",
    "clear_space",
    "latest",
    "loads_elsewhere",
    "is_announced",
    "is_disabled",
    "is_fetching",
    "is_fresh",
    "known_keys",
    "not_stored",
    "note_once",
    "put_loaded",
)
"""Methods for the rooms above: no user calls them, and `dir(node)` does not show them."""
_new_version: Final = tuple.__new__  # a third of the cost of calling Version
_KEEP_HOUSE: Final = 4_095  # without a driver, one write in 4,096 keeps house


def _allowed(held: bool, if_absent: bool, if_present: bool, keep_ttl: bool) -> bool:
    """Whether the conditions of a `set` hold. `held`: the key is visible here."""
    if if_absent and (if_present or keep_ttl):
        raise ValueError("if_absent=True contradicts if_present=True and keep_ttl=True")
    return not (if_absent if held else if_present)


class LocalMap(Lookup[K, V], MutableMapping[K, V]):
    """The local half of a node: a mutable mapping that needs no network."""

    __slots__ = ()

    def set(
        self,
        key: K,
        value: V,
        ttl: Seconds | Default | None = DEFAULT,
        *,
        expires_at: datetime | float | None = None,
        if_absent: bool = False,
        if_present: bool = False,
        keep_ttl: bool = False,
    ) -> Version | None:
        """Store `value` here now, and on every other node as soon as the network allows. Returns the version of the
        write.

        `ttl`: seconds, "1h30m" or a `timedelta`; None for never; the node's `ttl=` if left out. `expires_at`: an aware
        `datetime` or Unix seconds, instead of `ttl`. `if_absent`, `if_present`: store only if the key is missing, or
        present, on this node; else None is returned. `keep_ttl`: the entry that is replaced, if any, gives its expiry.

        Raises `KeyTypeError`, `EncodeError`, `ValueTooLarge` or ValueError, the caller's fault. Then nothing has
        changed.

        >>> version = cache.set("session", "abc", ttl="30m")
        >>> cache.set("session", "xyz", if_absent=True) is None
        True
        >>> cache["session"]
        'abc'
        """
        if key.__class__ is not str or len(key) > SHORT_KEY or not key.isascii():  # type: ignore[arg-type,attr-defined]
            key = cast("K", self._as_key(key))
        stored = self._encode(value, self._inline)
        if self._disabled:
            return None
        if self._interrupts():
            again = partial(self.set, expires_at=expires_at, if_absent=if_absent, if_present=if_present)
            self._postpone(partial(again, key, cast("V", self._open(stored)), ttl, keep_ttl=keep_ttl))
            return None
        if not same_process[0]:
            notice()
        replica = self._replica
        recalled = self._recall(key) if if_absent or if_present or keep_ttl else None  # type: ignore[arg-type]
        with self._lock:
            now = self._wall_ms()
            if ttl is DEFAULT and expires_at is None and not self._ttl_jitter:
                expires = now + self._ttl_ms if self._ttl_ms else 0
            else:
                expires = self._expiry(ttl, expires_at, now)
            if if_absent or if_present or keep_ttl:
                held = replica.entry(key, Reading(now, 0)) or recalled  # type: ignore[arg-type]
                if not _allowed(held is not None, if_absent, if_present, keep_ttl):
                    return None
                expires = held[EXPIRES] if keep_ttl and held is not None else expires
            stamp = replica.write(key, stored, expires, now)  # type: ignore[arg-type]
            version = _new_version(Version, (stamp, replica.origin))
            if self._listening:
                replica.take_events()  # tells the subscribers
        self._writes += 1
        driver = self._driver
        if driver is None:
            if not self._writes & _KEEP_HOUSE:
                self._keep_house()
        elif driver.asleep:
            driver.wake()
        if self._listening or self._postponed:
            self._changed()
        if self._saved is not None:
            self._saved()
        return version

    put = set  # noqa: A003 - the method above is meant

    def __setitem__(self, key: K, value: V) -> None:
        self.set(key, value)

    def add(self, key: K, value: V, ttl: Seconds | Default | None = DEFAULT) -> bool:
        """Store `value` if the key is missing on this node; return whether it was stored. Another node may add it too.

        >>> cache.add("lock", "web-1"), cache.add("lock", "web-2")
        (True, False)
        """
        return self.set(key, value, ttl, if_absent=True) is not None

    def set_many(
        self, items: Mapping[K, V] | Iterable[tuple[K, V]], ttl: Seconds | Default | None = DEFAULT
    ) -> Version | None:
        """Store many values. All are checked before the first is written. Returns the last version, None if there are
        no items.

        >>> version = cache.set_many({"a": 1, "b": 2}, ttl=60)
        >>> sorted(cache)
        ['a', 'b']
        """
        pairs = items.items() if isinstance(items, Mapping) else items
        checked: list[tuple[Key, Value]] = []
        for key, value in pairs:
            checked.append((self._as_key(key), self._encode(value, self._inline)))
        version = None
        step = self._replica.tuning.step_entries
        for start in range(0, len(checked), step):  # the lock is held for one step
            version = self._change_now(partial(self._put_all, checked[start : start + step], ttl), None)
        if checked:
            self._save()
        return version

    def _put_all(
        self, pairs: list[tuple[Key, Value]], ttl: Seconds | Default | None, reading: Reading
    ) -> Version | None:
        version = None
        for key, stored in pairs:
            version = self._replica.put(key, stored, self._expiry(ttl, None, reading.wall_ms), reading)
        self._writes += len(pairs)
        return version

    def update(self, items: Any = (), /, **named: V) -> None:
        """As `dict.update`. All values are checked before the first is written.

        >>> cache.update({"a": 1}, b=2)
        >>> sorted(cache)
        ['a', 'b']
        """
        self.set_many(dict(items.items() if isinstance(items, Mapping) else items, **named))

    def __ior__(self, items: Any) -> Self:
        self.update(items)
        return self

    def delete(self, key: K) -> bool:
        """Delete `key` on every node, also if it is missing here. Returns whether it was visible here.

        >>> cache["a"] = 1
        >>> cache.delete("a"), cache.delete("a")
        (True, False)
        """
        visible = self._delete(self._as_keys(key))
        self._save()
        return visible

    remove = delete

    def _delete(self, keys: list[Key]) -> bool:
        recalled = self._recall(keys[0]) is not None
        return self._change_now(lambda reading: self._delete_all(keys, reading) or recalled, False)

    def _delete_all(self, keys: list[Key], reading: Reading) -> bool:
        """Delete the result of `_as_keys`. Returns whether the first key was visible."""
        for other in keys[1:]:
            self._replica.delete(other, reading)
        return self._replica.delete(keys[0], reading)[1]

    def __delitem__(self, key: K) -> None:
        if not self.delete(key):
            raise KeyError(key)

    def delete_many(self, keys: Iterable[K]) -> int:
        """Delete many keys. All are checked first. Returns how many were visible here.

        >>> cache.update(a=1, b=2)
        >>> cache.delete_many(["a", "b", "c"])
        2
        """
        checked = [self._as_keys(key) for key in several(keys)]
        visible = sum(map(self._delete, checked))
        if checked:
            self._save()
        return visible

    def evict(self, key: K) -> bool:
        """Drop the value from this node's memory only. Returns whether there was one.

        >>> cache["a"] = 1
        >>> cache.evict("a"), "a" in cache
        (True, False)
        """
        own = self._as_key(key)
        return self._change(lambda reading: self._replica.evict(own, reading), False)

    def clear(self, *, local: bool = False) -> None:
        """Remove all entries on every node; with `local=True`, only from this node's memory.

        >>> cache["a"] = 1
        >>> cache.clear()
        >>> len(cache)
        0
        """
        if local:
            live, step = cast("list[Key]", self._snapshot()), self._replica.tuning.step_entries
            for start in range(0, len(live), step):  # the lock is held for one step
                self._change(partial(self._replica.evict_all, live[start : start + step]), None)
        else:
            self._change(self._replica.clear, None)
        self._keep_house()

    def clear_space(self, name: str) -> None:
        """Remove every key of one namespace that was written until now, on every node."""
        self._change(lambda reading: self._replica.clear_space(name, reading), None)

    @overload
    def pop(self, key: K) -> V: ...
    @overload
    def pop(self, key: K, default: V | D) -> V | D: ...
    def pop(self, key: K, default: object = REQUIRED) -> object:
        """Delete `key` on every node, also if it is missing here, and return its value. If it is missing, return
        `default` or raise KeyError.

        >>> cache["a"] = 1
        >>> cache.pop("a"), cache.pop("a", "gone")
        (1, 'gone')
        """
        keys = self._as_keys(key)  # refuses a key that is only equal to a stored one (True, 1.0)
        own = keys[0]
        recalled = self._recall(own)

        def take(reading: Reading) -> object:
            entry = self._replica.entry(own, reading) or recalled
            if entry is not None and entry[STATE] != LIVE:
                entry = self._store.former.get(own)  # shown while a large value is on its way
            self._delete_all(keys, reading)  # other nodes may have a value that this one has evicted
            return MISSING if entry is None else entry[VALUE]

        seen: object = self.peek(key, MISSING) if self._interrupts() else MISSING  # it is deleted a moment later
        value = self._open(self._change(take, seen))
        if value is MISSING and default is REQUIRED:
            raise KeyError(key)
        return default if value is MISSING else value

    def popitem(self) -> tuple[K, V]:
        """Delete the item that this node used least recently, on every node, and return it. Raises KeyError if there is
        none. Values that cannot be read here are dropped from this node's memory only.

        >>> cache["a"] = 1
        >>> cache.popitem()
        ('a', 1)
        """
        self._refuse_interrupt("popitem()")
        while True:
            self._keep_house()
            with self._lock:
                if not self._store.live:
                    raise KeyError("popitem(): the cache is empty")
                key = cast("K", self._store.oldest())
            if key not in self:  # other nodes can read it, and may keep it
                self.evict(key)
                continue
            value: object = self.pop(key, MISSING)
            if value is not MISSING:
                return key, cast("V", value)

    def setdefault(
        self,
        key: K,
        default: V = None,  # type: ignore[assignment]
        ttl: Seconds | Default | None = DEFAULT,
    ) -> V:
        """The value of `key`. If it is missing, store `default` and return it. `ttl` as in `set`.

        If the value was evicted here and another node has it, `default` is returned and not stored. `get` soon finds
        the value then.

        >>> cache.setdefault("a", 1), cache.setdefault("a", 2)
        (1, 1)
        """
        value: object = self.get(key, MISSING)
        stored = self.encoded(default) if value is MISSING else None
        if self._interrupts():
            self.set(key, default, ttl, if_absent=True)
        while value is MISSING and not (self._disabled or self._interrupts()):
            as_of = self.began(key)
            value = self.peek(key, MISSING)
            if value is MISSING and self.begin_fetch(key):
                return default
            if value is MISSING and self.put_loaded(key, stored, ttl, as_of) is not None:
                return default
        return default if value is MISSING else cast("V", value)

    def incr(self, key: K, delta: int = 1, ttl: Seconds | Default | None = DEFAULT) -> int:
        """Add `delta` to a counter and return its new value. A missing one begins at 0 and expires after `ttl`.

        Increments of all nodes add up, also those that were made at the same time or during a network split. The result
        has those that have arrived here. Later calls do not change the `ttl`. A number that was set is continued:
        `cache["hits"] = 5`. `get` shows the sum, and `delete` removes what was counted until then.

        Counters are never evicted. Raises `CounterError` if `key` holds no whole number, and beyond 64 bits.

        >>> cache.incr("hits", ttl="1m"), cache.incr("hits", 5), cache["hits"]
        (1, 6, 6)
        """
        if delta.__class__ is not int:
            raise TypeError(f"incr({key!r}, {delta!r}): a whole number is needed")
        own = self._as_key(key)

        def add(reading: Reading) -> int:
            elsewhere = recalled if not self._replica.holds(own) else None
            expires = self._expiry(ttl, None, reading.wall_ms) if elsewhere is None else elsewhere[EXPIRES]
            total = self._replica.add(own, delta, expires, reading)
            self._writes += 1
            return total if elsewhere is None else (number_of(elsewhere[VALUE]) or 0) + delta

        recalled = self._recall(own)
        seen: Any = self.peek(key) if self._interrupts() else 0  # it is added a moment later
        return self._change(add, (number_of(seen) or 0) + delta)

    def decr(self, key: K, delta: int = 1, ttl: Seconds | Default | None = DEFAULT) -> int:
        """As `incr`, with `-delta`.

        >>> cache.incr("free seats", 10), cache.decr("free seats")
        (10, 9)
        """
        return self.incr(key, -delta, ttl)

    def counter(self, key: K, ttl: Seconds | Default | None = DEFAULT) -> Counter:
        """The counter under `key`, as an object with `incr`, `decr`, `value` and `reset`.

        >>> hits = cache.counter("hits", ttl="1m")
        >>> hits.incr(), hits.incr(), hits.value
        (1, 2, 2)
        """
        return Counter(self, key, ttl)

    # ---- for loaders: a value that was computed must not bury a write that came meanwhile --------------------------

    def encoded(self, value: object, *, limited: bool = True) -> Value:
        """The stored form of `value`. Raises `EncodeError` or `ValueTooLarge`, the caller's fault."""
        return self._encode(value, self._inline if limited else None)

    def not_stored(self, name: str, key: object, error: Exception) -> None:
        """Count a result of `name` that could not be stored under `key`, and log the first one. `inspect` names it."""
        self._unstored += 1
        self._refused.append((key, self._wall_ms(), str(error).partition(": ")[0]))
        self.note_once(f"unstored {name}", f"a result of {name} is not cached: {error}")

    def note_once(self, case: str, text: str) -> None:
        """Log a warning the first time that `case` happens on this node."""
        if case not in self._noted:
            self._noted[case] = None
            log.warning("%s (logged once)", text)

    def is_fresh(self, key: K, stale_ms: int) -> bool:
        """Whether `key` is visible and has more than `stale_ms` left.

        An entry whose whole time to live is at most `stale_ms` came from `set`, which adds no stale time. It is fresh.
        """
        entry = self._visible(key)
        if entry is None or not entry[EXPIRES]:
            return entry is not None
        loaded = entry[EXPIRES] - stamp_ms(entry[0]) > stale_ms
        return not loaded or entry[EXPIRES] - self._wall_ms() > stale_ms

    def latest(self, key: K) -> int:
        """The time of the latest change of `key` that is known here: a load that `began` before it is out of date."""
        own = self._as_key(key)
        with self._lock:
            return self._replica.latest(own)

    def began(self, key: K, *, writes: bool = False) -> int:
        """The time of a load of `key` that begins now, for `put_loaded`; or of a function that `writes` the source."""
        own = self._as_key(key)
        with self._lock:
            return self._replica.began(own, self._clock.reading(), writes=writes)

    def announce(self, key: K, lasting_ms: int) -> bool:
        """Tell other nodes that this one loads `key` for at most `lasting_ms` from now; 0: it does not any more.

        Returns whether there was anything to tell, and a node to hear it.
        """
        own = self._as_key(key)
        entry = self._store.entries.get(own)
        if not (lasting_ms or self._postponed) and (entry is None or entry[STATE] != LOADING):
            return False  # after nearly every load, and without waking the driver
        return self._change_now(lambda now: self._replica.announce(own, now.wall_ms + lasting_ms, now), False)

    def is_announced(self, key: K) -> bool:
        """Whether all connected nodes know that this one loads `key`."""
        own = self._as_key(key)
        with self._lock:
            return self._replica.is_announced(own)

    def loads_elsewhere(self, key: K) -> bool:
        """Whether another node is loading `key` now."""
        own = self._as_key(key)
        with self._lock:
            return self._replica.loads_elsewhere(own, self._clock.reading())

    def begin_fetch(self, key: K) -> bool:
        """Ask the disk or other nodes for a value that was evicted here, or that is on its way. Whether it may come."""
        own = self._as_key(key)
        if self._overflow is not None and self._overflow.bring(own):
            return True
        return self._change_now(lambda now: self._replica.bring(own, now), False)

    def is_fetching(self, key: K) -> bool:
        """Whether the value of `key` may still come from the disk or another node."""
        own = self._as_key(key)
        if self._overflow is not None and self._overflow.is_reading(own):
            return True
        return self._change_now(lambda now: self._replica.asks(own, now), False)

    def put_loaded(
        self,
        key: K,
        stored: Value,
        ttl: Seconds | Default | None,
        as_of: int,
        extra_ms: int = 0,
        *,
        writes: bool = False,
    ) -> Version | None:
        """Write the result of a load, as `encoded` returned it; `as_of` is what `began` returned before the load.

        Every change of `key` since then wins, on any node, whichever arrives first. If one is known here already, the
        result is None and nothing is written. `extra_ms` is added to the `ttl` (less its jitter) if that ends.
        `writes`: as in `began`. After a long run of such a function the result is None, too.
        """
        own = self._as_key(key)

        def put(reading: Reading) -> Version | None:
            expires = self._expiry(ttl, None, reading.wall_ms)
            if expires:
                expires += extra_ms - (self._jitter_ms(expires - reading.wall_ms) if ttl is not DEFAULT else 0)
            version = self._replica.put_loaded(own, stored, expires, as_of, reading, writes=writes)
            self._writes += version is not None
            return version

        return self._change(put, None)

    # ---- expiry ---------------------------------------------------------------------------------------------------

    def expire(self, key: K, ttl: Seconds | None) -> bool:
        """Give `key` a new time to live: None for never; 0 or less deletes it. Returns whether it was visible here.

        >>> cache["a"] = 1
        >>> cache.expire("a", 60), cache.expire("b", 60)
        (True, False)
        """
        if ttl is not None and milliseconds(ttl, "ttl") <= 0:
            return self.delete(key)
        return self.touch(key, ttl)

    def touch(self, key: K, ttl: Seconds | Default | None = DEFAULT) -> bool:
        """Renew the time to live from now on; the node's `ttl=` if left out. Returns whether `key` was visible here.

        >>> cache["session"] = "abc"
        >>> cache.touch("session", "30m") and 1700 < cache.ttl("session") <= 1800
        True
        """
        own = self._as_key(key)
        expires = self._expiry(ttl, None, self._wall_ms())
        elsewhere = self._recall(own, expires) is not None
        return self._change(lambda now: self._replica.touch(own, expires, now) or elsewhere, False)

    def check_expiry(self, key: K | None = None) -> list[K]:
        """Expire the entries that are due, run the handlers and return the keys. With `key`, return that one only.

        A running node does this by itself every `sweep_interval`.

        >>> version = cache.set("a", 1, ttl=0.001)
        >>> import time; time.sleep(0.01)
        >>> cache.check_expiry()
        ['a']
        """
        own = self._as_key(key) if key is not None else None
        found: list[Key] = []
        nothing: tuple[list[Key], bool] = [], False
        more = True
        while more:  # the lock is held for one step
            hidden, more = self._change(self._replica.expire_step, nothing)
            found += hidden
        return cast("list[K]", found if own is None else [each for each in found if each == own])

    def _jitter_ms(self, span: int) -> int:
        """How much earlier than `span` an entry expires. So entries written together do not all expire together."""
        return int(span * self._ttl_jitter * random.random()) if self._ttl_jitter else 0

    def _expiry(
        self,
        ttl: Seconds | Default | None,
        expires_at: datetime | float | None,
        now_ms: int,
    ) -> int:
        """The Unix ms at which an entry written now expires; 0 for never. Raises ValueError for a moment in the
        past.
        """
        if ttl is DEFAULT and expires_at is None:
            span = self._ttl_ms
            return now_ms + span - self._jitter_ms(span) if span else 0
        if expires_at is not None:
            if ttl is not DEFAULT:
                raise ValueError("give ttl= or expires_at=, not both")
            expires = moment_ms(expires_at, "expires_at")
            if expires <= now_ms:
                raise ValueError(f"expires_at={expires_at!r}: {now_ms - expires} ms ago; use delete(key)")
            return expires
        if ttl is None:
            return 0
        span = milliseconds(cast("Seconds", ttl), "ttl")
        if span <= 0:
            raise ValueError(f"ttl={ttl!r}: must be positive; ttl=None means never, and delete(key) removes")
        if now_ms + span > MAX_MS:
            raise ValueError(f"ttl={ttl!r}: ends after Unix ms {MAX_MS}; ttl=None means never")
        return now_ms + span
