"""Carries out the calls that change the cache.

A write first checks key and value, so a write that raises has changed nothing. Then it changes the backend
(`State.change`). Peers get it later. Without a driver, before `start()` and after `close()`, writes also do the
driver's regular work.

Decision: conditions (`if_absent`, `if_present`, `keep_ttl`, `add`, `setdefault`) are checked on this node only. A check
on all nodes would have to wait for them, and no write of a replica waits. A follower first looks the key up.
"""

from __future__ import annotations

import time
from collections.abc import Container, Iterable, Mapping
from datetime import datetime
from functools import partial
from typing import Any, Final, cast

from crdtcache.cache import tags as tagging
from crdtcache.cache.arguments import SHORT_KEY, ArgumentConverter, several
from crdtcache.cache.reading import Reader
from crdtcache.cache.state import State
from crdtcache.config.times_and_sizes import DEFAULT, MISSING, Default, Seconds
from crdtcache.core.clock import Reading
from crdtcache.core.entry import EXPIRES, LIVE, STATE, VALUE, Entry, Key, Value, Version
from crdtcache.core.map.counter_value import number_of
from crdtcache.core.table.budget import weight
from crdtcache.core.wire.regional import home_of
from crdtcache.errors import ValueTooLarge
from crdtcache.process.fork_hooks import notice, same_process
from crdtcache.values.tag_envelope import Marks, is_tagged, overhead, unwrap, wrap

_new_version: Final = tuple.__new__  # a third of the cost of calling Version
_YEARS_S: Final = 1 << 32  # a shorter ttl needs no check
_KEEP_HOUSE: Final = 4_095  # without a driver, one write in 4,096 does the housekeeping


def _conditional_expiry(
    found: Entry | None, usual: int, if_absent: bool, if_present: bool, keep_ttl: bool
) -> int | None:
    """The expiry of a `set` that has `found` this visible entry; None if its conditions do not hold."""
    if if_absent and (if_present or keep_ttl):
        raise ValueError("if_absent=True contradicts if_present=True and keep_ttl=True")
    if found is None:
        return None if if_present else usual
    if if_absent:
        return None
    return found[EXPIRES] if keep_ttl else usual


class Writer:
    """The writes of one node."""

    __slots__ = ("_forms", "_reader", "_state")

    def __init__(self, state: State, forms: ArgumentConverter, reader: Reader) -> None:
        self._state = state
        self._forms = forms
        self._reader = reader

    def set(  # noqa: C901 - the usual write makes no further call
        self,
        key: Any,
        value: object,
        ttl: Seconds | Default | None,
        expires_at: datetime | float | None,
        if_absent: bool,
        if_present: bool,
        keep_ttl: bool,
        tags: Iterable[str],
    ) -> Version | None:
        """Write a value, for `Node.set`. Returns its version, or None if nothing was written now."""
        state, forms = self._state, self._forms
        if key.__class__ is not str or len(key) > SHORT_KEY or not key.isascii():
            if home_of(key) is not None:
                return self._set_tagged(key, value, ttl, expires_at, (if_absent, if_present, keep_ttl), tags)
            key = forms.as_key(key)
        if tags:
            return self._set_tagged(key, value, ttl, expires_at, (if_absent, if_present, keep_ttl), tags)
        is_plain = ((type(value) is str and value.isascii()) or type(value) is bytes) and len(value) <= forms.largest
        if is_plain and forms.exact and not forms.regional_prefixes:
            stored: Value = value  # type: ignore[assignment]
        else:
            stored = forms.pack(value, forms.largest, key)
        if state.disabled:
            return None
        if state.interrupts():
            conditions = (if_absent, if_present, keep_ttl)
            state.postpone(partial(self.set, key, self._reader.open(stored, key), ttl, expires_at, *conditions, ()))
            return None
        if not same_process[0]:
            notice()
        if state.remote.exists:
            state.use()  # a fork attaches first, so that it can write as an origin that is lent to it
        fetched = self.fetch_tagged(key) if if_absent or if_present or keep_ttl else None
        with state.lock:
            backend, now = state.backend, state.wall_ms()
            if ttl is DEFAULT and expires_at is None and not forms.ttl_jitter:
                expires = now + forms.ttl_ms if forms.ttl_ms else 0
            elif type(ttl) is int and expires_at is None and 0 < ttl < _YEARS_S:
                expires = now + ttl * 1_000
            else:
                expires = forms.expiry(ttl, expires_at, now)
            if if_absent or if_present or keep_ttl:
                found = self._present(key, fetched, Reading(now, 0))
                if (chosen := _conditional_expiry(found, expires, if_absent, if_present, keep_ttl)) is None:
                    return None
                expires = chosen
            stamp = backend.write(key, stored, expires, now)
            version = _new_version(Version, (stamp, backend.origin))
            if state.listening:
                backend.take_events()  # notifies the subscribers
        state.writes += 1
        driver = state.driver
        if driver is None:
            if not state.writes & _KEEP_HOUSE:
                state.keep_house()
        elif driver.asleep:
            driver.wake()
        if state.listening or state.postponed.calls:
            state.changed()
        if state.saved is not None:
            state.saved()
        return version

    def _set_tagged(
        self,
        key: Any,
        value: object,
        ttl: Seconds | Default | None,
        expires_at: datetime | float | None,
        conditions: tuple[bool, bool, bool],
        tags: Iterable[str],
    ) -> Version | None:
        """Write a value with tags or a guard. `conditions`: `if_absent`, `if_present` and `keep_ttl`."""
        own, keys = self._forms.as_key(key), self._forms.guards(key, tags)
        stored = self._forms.pack(value, self._forms.largest - overhead(keys), own)
        known, fetched = self.fetch_tags(keys), self.fetch_tagged(own) if any(conditions) else None

        def put(reading: Reading) -> Version | None:
            usual = self._forms.expiry(ttl, expires_at, reading.wall_ms)
            if (expires := _conditional_expiry(self._present(own, fetched, reading), usual, *conditions)) is None:
                return None
            if home_of(own) is not None:
                tagging.renew_guard(self._state.backend, keys[-1], expires, reading)
            marks = tagging.marks_of(self._state.backend, known, reading, self._forms.longest_lag_ms)
            if marks is None:
                self._state.backend.delete(own, reading)
                return None
            tagging.keep_alive(self._state.backend, marks, expires, reading)
            self._state.writes += 1
            return self._state.backend.put(own, wrap(stored, marks), expires, reading)

        return self._state.change(put, None)

    def set_pinned(
        self,
        key: Any,
        value: object,
        ttl: Seconds | Default | None,
        expires_at: datetime | float | None,
        conditions: tuple[bool, bool, bool],
        tags: Iterable[str],
    ) -> Version | None:
        """Write a value with `pin=True`. `conditions`: `if_absent`, `if_present` and `keep_ttl`."""
        if tags:
            raise ValueError("pin=True cannot be combined with tags=: the value would be lost with an evicted tag")
        if home_of(key) is not None:
            raise ValueError("a regional value cannot be pinned: it would be lost with its evicted guard")
        state, own = self._state, self._forms.as_key(key)
        stored = self._forms.pack(value, self._forms.largest, own)
        state.use()
        fetched = self.fetch_tagged(own) if any(conditions) else None
        is_refused = state.rpc("admits_pin", own, weight(stored)) is False

        def put(reading: Reading) -> Version | None:
            usual = self._forms.expiry(ttl, expires_at, reading.wall_ms)
            if (expires := _conditional_expiry(self._present(own, fetched, reading), usual, *conditions)) is None:
                return None
            if not expires:
                raise ValueError(f"set({key!r}, ..., pin=True) needs a ttl=: nothing else would free its memory")
            if is_refused or not state.backend.admits_pin(own, weight(stored), reading):
                raise ValueTooLarge(
                    f"{key!r} cannot be pinned: pinned entries may take half of maxsize= and of max_bytes=, and it "
                    "does not fit beside the others. Raise these limits on every replica, or use shorter ttls"
                )
            state.writes += 1
            return state.backend.put_pinned(own, stored, expires, reading)

        return state.change(put, None)

    def fetch_tagged(self, key: Key) -> Entry | None:
        """Fetch the entry of `key` and those of its tags in a follower, because nothing is fetched under the lock."""
        entry = self._state.fetch_entry(key)
        for tag, _, _ in self._reader.marks_in(entry):
            self._state.fetch_entry(tag)
        return entry

    def _present(self, key: Key, fetched: Entry | None, reading: Reading) -> Entry | None:
        """The entry that a condition finds. A value with an invalidated tag counts as missing."""
        entry = self._state.backend.entry(key, reading) or fetched
        return entry if self._reader.invalid_tag(entry) is None else None

    def set_many(
        self, items: Mapping[Any, object] | Iterable[tuple[Any, object]], ttl: Seconds | Default | None = DEFAULT
    ) -> Version | None:
        """Check all items, and then write them, for `Node.set_many`."""
        pairs = items.items() if isinstance(items, Mapping) else items
        checked: list[tuple[Key, Value]] = []
        regional: list[tuple[Any, object]] = []  # each is written with its guard
        for key, value in pairs:
            own = self._forms.as_key(key)
            stored = self._forms.pack(value, self._forms.largest, own)
            if own.__class__ is tuple and home_of(own) is not None:
                regional.append((key, value))
            else:
                checked.append((own, stored))
        version = None
        for key, value in regional:
            version = self._set_tagged(key, value, ttl, None, (False, False, False), ())
        step = self._state.backend.tuning.step_entries
        for start in range(0, len(checked), step):  # the lock is held for one step
            version = self._state.change_now(partial(self._put_all, checked[start : start + step], ttl), None)
        if checked:
            self._state.save()
        return version

    def _put_all(
        self, pairs: list[tuple[Key, Value]], ttl: Seconds | Default | None, reading: Reading
    ) -> Version | None:
        version = None
        for key, stored in pairs:
            version = self._state.backend.put(key, stored, self._forms.expiry(ttl, None, reading.wall_ms), reading)
        self._state.writes += len(pairs)
        return version

    def delete(self, key: Any) -> bool:
        """Delete `key` on all nodes. Returns whether it was visible here."""
        visible = self._delete(self._forms.as_keys(key))
        self._state.save()
        return visible

    def _delete(self, keys: list[Key]) -> bool:
        fetched = self._state.fetch_entry(keys[0], patient=False) is not None
        return self._state.change_now(lambda reading: self._delete_all(keys, reading) or fetched, False)

    def _delete_all(self, keys: list[Key], reading: Reading) -> bool:
        """Delete the result of `as_keys`. Returns whether the first key was visible."""
        for other in keys[1:]:
            self._state.backend.delete(other, reading)
        return self._state.backend.delete(keys[0], reading)[1]

    def delete_many(self, keys: Iterable[Any]) -> int:
        """Delete `keys` on all nodes. Returns how many were visible here."""
        checked = [self._forms.as_keys(key) for key in several(keys)]
        self._reader.prefetch(each[0] for each in checked)
        visible = sum(map(self._delete, checked))
        if checked:
            self._state.save()
        return visible

    def pop(self, key: Any) -> object:
        """Delete `key`, and return its value or MISSING."""
        keys = self._forms.as_keys(key)  # refuses a key that is only equal to a stored one (True, 1.0)
        own = keys[0]
        is_regional = home_of(own) is not None
        fetched = self.fetch_tagged(own) if is_regional else self._state.fetch_entry(own)

        def take(reading: Reading) -> object:
            entry = self._state.backend.entry(own, reading) or fetched
            if entry is not None and entry[STATE] != LIVE:
                entry = self._state.table.former.get(own)  # shown while a large value is on its way
            stored = MISSING if entry is None else entry[VALUE]
            if is_regional and is_tagged(stored) and self._reader.invalid_tag(entry) is None:
                stored = unwrap(stored)[0]  # its guard is deleted with it
            self._delete_all(keys, reading)  # other nodes may have a value that this one has evicted
            return stored

        seen: object = self._reader.peek(key) if self._state.interrupts() else MISSING  # it is deleted a moment later
        return self._reader.open(self._state.change(take, seen), own)

    def oldest(self, but: Container[object]) -> list[Any]:
        """The key that `Node.popitem` takes next; none if the cache is empty. `but`: keys to skip upstream."""
        self._state.keep_house()
        with self._state.lock:
            found = [self._state.table.oldest()] if self._state.table.budget.live else []
        return found or [key for key in self._state.rpc("keys", "", False) or () if key not in but][:1]

    def evict(self, key: Any) -> bool:
        """Drop the value of `key` from this node's memory only."""
        own = self._forms.as_key(key)
        return self._state.change(lambda reading: self._state.backend.evict(own, reading), False)

    def clear(self, *, local: bool = False) -> None:
        """Remove all entries on all nodes; with `local`, only evict them here."""
        if local:
            self._state.keep_house()
            with self._state.lock:
                live, step = self._state.table.keys(), self._state.backend.tuning.step_entries
            for start in range(0, len(live), step):  # the lock is held for one step
                self._state.change(partial(self._evict_all, live[start : start + step]), None)
        else:
            self._state.change(lambda reading: self._state.backend.clear(reading), None)  # noqa: PLW0108 - the backend under the lock
        self._state.keep_house()

    def _evict_all(self, keys: list[Key], reading: Reading) -> None:
        self._state.backend.evict_all(keys, reading)

    def clear_space(self, name: str) -> None:
        """Remove every key of one namespace that was written until now, on every node."""
        state = self._state
        state.use()
        while len(state.table.entries) <= state.table.scans_above and not state.interrupts():
            with state.lock:  # the first clear builds the index in steps, and other threads go on meanwhile
                if not state.backend.index_step(f"{name}:"):
                    break
            time.sleep(0)
        state.change(lambda reading: state.backend.clear_space(name, reading), None)

    def incr(self, key: Any, delta: int = 1, ttl: Seconds | Default | None = DEFAULT) -> int:
        """Add `delta` to a counter, and return the sum that is known here."""
        if delta.__class__ is not int:
            raise TypeError(f"incr({key!r}, {delta!r}): a whole number is needed")
        if home_of(key) is not None:
            raise TypeError("a counter adds up over all regions, so it cannot be regional; use an ordinary namespace")
        own = self._forms.as_key(key)

        def add(reading: Reading) -> int:
            total = self._state.backend.add(own, delta, self._forms.expiry(ttl, None, reading.wall_ms), reading)
            self._state.writes += 1
            return total

        self._state.fetch_entry(own)
        seen: Any = self._reader.peek(key) if self._state.interrupts() else 0  # it is added a moment later
        return self._state.change(add, (number_of(seen) or 0) + delta)

    def touch(self, key: Any, ttl: Seconds | Default | None = DEFAULT) -> bool:
        """Give `key` a new expiry. Returns whether it was visible."""
        own = self._forms.as_key(key)
        expires = self._forms.expiry(ttl, None, self._state.wall_ms())
        self.fetch_tagged(own)

        def renew(reading: Reading) -> bool:
            if marks := self._reader.marks_in(self._state.backend.entry(own, reading)):
                if self._present(own, None, reading) is None:
                    return False
                tagging.keep_alive(self._state.backend, marks, expires, reading)
            return self._state.backend.touch(own, expires, reading)

        return self._state.change(renew, False)

    def check_expiry(self, key: Any | None = None) -> list[Any]:
        """Expire the entries that are due, and return their keys; with `key`, at most that one."""
        own = self._forms.as_key(key) if key is not None else None
        found: list[Key] = []
        nothing: tuple[list[Key], bool] = [], False
        more = True
        while more:  # the lock is held for one step
            hidden, more = self._state.change(self._expire_step, nothing)
            found += hidden
        self._state.rpc("sync")  # the events of a follower come from its upstream
        return cast("list[Any]", found if own is None else [each for each in found if each == own])

    def _expire_step(self, reading: Reading) -> tuple[list[Key], bool]:
        return self._state.backend.expire_step(reading)

    # ---- tags -----------------------------------------------------------------------------------------------------

    def fetch_tags(self, keys: Iterable[Key]) -> dict[Key, Entry | None]:
        """In a follower, fetch the entries of tags. See `State.fetch_entry`."""
        return {key: self._state.fetch_entry(key) for key in keys}

    def marks(self, tags: Iterable[str]) -> Marks | None:
        """The versions that `tags` have now, for `put_loaded`. None if no value can be stored with them."""
        return self.marks_by_key(self._forms.tag_keys(tags)) if tags else ()

    def marks_by_key(self, keys: Iterable[Key], lasting_ms: int | None = 0) -> Marks | None:
        """The versions of the tags with these keys, or None. `tags.marks_of` explains `lasting_ms`."""
        state, known = self._state, self.fetch_tags(keys)
        if state.interrupts():
            return None
        lag_ms = self._forms.longest_lag_ms
        return state.change_now(lambda now: tagging.marks_of(state.backend, known, now, lag_ms, lasting_ms), None)
