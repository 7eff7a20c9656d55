"""The reading half of a node's mapping.

A hit of `get` is one lookup in a plain dict, the young generation of `core.map.store`. It takes no lock. `get`, `in`,
`len` and iteration show the values in memory. `ttl`, `expires_at` and `version` also answer for an entry whose value
this node has evicted.

Decision: the type of a key is checked on a write and on a miss, not on a hit. So `True` may find the key 1, and a hit
stays as fast as a dict. Two nodes are equal only if they are the same object, because nodes are put into sets, and a
comparison item by item would not show one moment.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Hashable, ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from datetime import datetime
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast, overload

from crdtcache.cache.hot_keys import Sample
from crdtcache.cache.long_keys import short_key
from crdtcache.cache.state import LocalState
from crdtcache.cache.views import Items, Values
from crdtcache.config.settings import Settings, digest_seed
from crdtcache.config.units import MISSING, milliseconds, moment
from crdtcache.core.entry import (
    COUNT,
    DEAD,
    EXPIRES,
    LIVE,
    STATE,
    VALUE,
    Entry,
    Key,
    Packed,
    Version,
    is_key,
    version_of,
)
from crdtcache.core.map.counters import counter_of
from crdtcache.core.map.spaces import space_of
from crdtcache.core.replica import Replica
from crdtcache.errors import EncodeError, KeyTypeError
from crdtcache.process.clocks import TimeSource
from crdtcache.process.forks import notice, same_process
from crdtcache.tuning import LONGEST_KEY
from crdtcache.values.format import PLAIN

if TYPE_CHECKING:  # with defaults, so that `Node()` needs no annotation; a plain TypeVar has none before 3.13
    from typing_extensions import TypeVar as DefaultTypeVar

    K = DefaultTypeVar("K", bound=Hashable, default=Any)
    V = DefaultTypeVar("V", default=Any)
else:
    K = TypeVar("K")
    V = TypeVar("V")
D = TypeVar("D")

__all__ = ["SHORT_KEY", "K", "Lookup", "V", "several"]

log = logging.getLogger("crdtcache")

SHORT_KEY: Final = 256  # a str of ASCII that is no longer needs no encoding to know that it is within the limit


def several(keys: Iterable[K]) -> Iterable[K]:
    """`keys`, the argument of a call for many. One text is refused: each of its letters would be a key."""
    if isinstance(keys, (str, bytes)):
        raise KeyTypeError(f"{keys!r:.100} is one key, and a list of keys is needed")
    return keys


class Lookup(LocalState, Mapping[K, V]):
    """The reading half of a node's mapping."""

    __slots__ = (
        "_hits",
        "_inline",
        "_misses",
        "_noted",
        "_other_seeds",
        "_refused",
        "_ttl_jitter",
        "_ttl_ms",
        "_unreadable",
        "_unstored",
        "_writes",
    )

    def __init__(self, replica: Replica, clock: TimeSource, settings: Settings) -> None:
        super().__init__(replica, clock, settings)
        self._ttl_ms = milliseconds(settings.ttl or 0, "ttl")
        self._ttl_jitter = settings.ttl_jitter
        self._other_seeds = [digest_seed(settings.cluster, secret) for secret in settings.secret[1:]]
        self._noted: dict[str, None] = {}  # cases that are logged once
        self._unstored = 0
        # The last results that could not be stored: key, Unix ms, why.
        self._refused: deque[tuple[object, int, str]] = deque(maxlen=100)
        self._inline = settings.max_value_bytes
        self._hits = self._misses = self._writes = self._unreadable = 0

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self, key: K, default: V | D) -> V | D: ...
    def get(self, key: K, default: object = None) -> object:
        """The value of `key`, or `default`. Never loads and never waits for the network.

        Containers come back as a fresh copy each time. Raises `KeyTypeError` if `key` cannot be a key.

        >>> cache["user:42"] = {"name": "Ada"}
        >>> cache.get("user:42"), cache.get("user:43"), cache.get("user:43", "unknown")
        ({'name': 'Ada'}, None, 'unknown')
        """
        try:
            entry: Entry | None = self._young[key]  # half the time of its `get`
        except KeyError:
            entry = None
        if entry is None:
            entry = self._find(key)
        if entry is not None and (not entry[EXPIRES] or self._wall_ms() < entry[EXPIRES]):
            value: object = entry[VALUE]
            if type(value) is not Packed or (value := self._open(value)) is not MISSING:
                self._hits += 1
                return value
        self._misses += 1
        return default

    def __getitem__(self, key: K) -> V:
        value: object = Lookup.get(self, key, MISSING)  # type: ignore[arg-type]
        if value is MISSING:
            return self.__missing__(key)
        return value  # type: ignore[return-value]

    def __missing__(self, key: K) -> V:
        """The value that `[]` returns for a missing key, as in a dict. Raises KeyError unless there is a loader."""
        raise KeyError(key)

    def _find(self, key: object) -> Entry | None:
        """The entry that a lookup of `key` finds in any generation. It counts as used."""
        self._use()
        if self._interrupts() or not is_key(key):
            # A key that is only equal to a stored one (True, 1.0, a StrEnum) finds it, but does not replace it.
            entry = self._store.shown(cast("Key", key))
        else:
            with self._lock:
                entry = self._store.promote(cast("Key", key))
        if entry is None:
            own = self._as_key(key)
            return self._find(own) if own is not key else self._recall_live(own)
        return entry

    def _recall_live(self, key: Key) -> Entry | None:
        """As `_recall`, if the value is there, too."""
        entry = self._recall(key)
        return entry if entry is not None and entry[STATE] == LIVE else None

    def _sample_lookups(self) -> None:
        """Note the keys of the next lookups, unless that was done a moment ago."""
        if self._hot_keys.is_due(self._clock.reading().mono_ns):
            with self._lock:
                self._young = Sample(self._store.young, self._note_lookup, self._end_sample)

    def _note_lookup(self, key: object) -> None:
        if is_key(key):
            self._hot_keys.note(self._as_key(key))  # the short key of a long one, or it would stay in memory

    def _end_sample(self) -> None:
        if self._lock.acquire(blocking=False):  # otherwise the next lookup tries it again
            try:
                self._use_store(self._store)
            finally:
                self._lock.release()

    def _open(self, value: object) -> object:
        """A copy of a stored value. If it cannot be read: MISSING, and one warning per node."""
        if value.__class__ is not Packed:
            return value
        if not same_process[0]:
            notice()
        try:
            return self._decode(value)
        except EncodeError as error:
            if not self._unreadable:
                log.warning("a value cannot be read here and is treated as missing: %s (logged once)", error)
            self._unreadable += 1
            return MISSING

    def decoded(self, stored: object) -> object:
        """A copy of the value that `encoded` returned; MISSING if it cannot be read."""
        return self._open(stored)

    @overload
    def peek(self, key: K) -> V | None: ...
    @overload
    def peek(self, key: K, default: V | D) -> V | D: ...
    def peek(self, key: K, default: object = None) -> object:
        """As `get`, but it does not count as a use: it changes neither the order of eviction nor the statistics.

        >>> cache["a"] = 1
        >>> cache.peek("a"), cache.stats()["hits"]
        (1, 0)
        """
        value = self._look(key)
        return default if value is MISSING else value

    def _look(self, key: object) -> object:
        """As `get` with the default MISSING, but it does not count as a use."""
        entry = self._shown(key)
        return MISSING if entry is None else self._open(entry[VALUE])

    def _shown(self, key: object) -> Entry | None:
        """The entry that a lookup of `key` finds, unless it has expired. A missing key's type is checked."""
        entry = self._young.get(key)
        if entry is None:
            self._use()
            with self._lock:
                entry = self._store.shown(cast("Key", key))
            if entry is None:
                own = self._as_key(key)
                return self._shown(own) if own is not key else self._recall_live(own)
        return None if 0 < entry[EXPIRES] <= self._wall_ms() else entry

    def _visible(self, key: object) -> Entry | None:
        """The visible entry of `key`, or None. A missing key's type is checked."""
        self._use()
        reading = self._clock.reading()
        with self._lock:
            entry = self._replica.entry(cast("Key", key), reading) if not self._disabled else None
        if entry is None:
            own = self._as_key(key)
            return self._visible(own) if own is not key else self._recall(own)
        return entry

    def get_many(self, keys: Iterable[K]) -> dict[K, V]:
        """The values of those `keys` that are in memory.

        >>> cache["a"] = 1
        >>> cache.get_many(["a", "b"])
        {'a': 1}
        """
        found = {key: self.get(key, MISSING) for key in several(keys)}
        return {key: value for key, value in found.items() if value is not MISSING}

    def __contains__(self, key: object) -> bool:
        entry = self._shown(key)
        if entry is None:
            return False
        value = entry[VALUE]
        return value.__class__ is not Packed or value[0] == PLAIN or self._open(value) is not MISSING

    def __len__(self) -> int:
        self._keep_house()
        with self._lock:  # between two steps of an eviction the generations overlap
            return self._store.live

    def __iter__(self) -> Iterator[K]:
        return iter(self._snapshot())

    def _snapshot(self) -> list[K]:
        self._keep_house()
        with self._lock:
            return cast("list[K]", self._store.keys())

    def known_keys(self, begin: str | None = None) -> list[K]:
        """All visible keys, also the keys of evicted values. Some may have expired a moment ago.

        `begin`: also the keys that only the full node of the host has, and that begin with this text, or this item.
        """
        self._use()
        entries = self._store.entries
        with self._lock:
            keys, counted = list(entries), list(self._store.counted)
        known = [key for key in keys if (entry := entries.get(key)) is not None and entry[STATE] not in (DEAD, COUNT)]
        elsewhere = self._keys_elsewhere(begin) if begin is not None else ()
        return cast("list[K]", list(dict.fromkeys([*known, *counted, *elsewhere])))

    @property
    def maxsize(self) -> int | None:
        """The greatest number of values in this node's memory; None for no bound.

        >>> Node(maxsize=500).maxsize
        500
        """
        return self._replica.store.maxsize

    def keys(self) -> KeysView[K]:
        """A view of the keys. Iteration takes a snapshot, so the cache may change meanwhile.

        >>> cache["a"] = 1
        >>> list(cache.keys())
        ['a']
        """
        return KeysView(self)

    def values(self) -> ValuesView[V]:
        """A view of the values. Iteration leaves out keys that are removed meanwhile, and does not count as a use.

        >>> cache["a"] = 1
        >>> list(cache.values())
        [1]
        """
        return Values(self)

    def items(self) -> ItemsView[K, V]:
        """A view of keys and values. Iteration leaves out keys that are removed meanwhile, and does not count as a use.

        >>> cache["a"] = 1
        >>> dict(cache.items())
        {'a': 1}
        """
        return Items(self)

    __eq__ = object.__eq__
    __hash__ = object.__hash__

    def ttl(self, key: K) -> float | None:
        """Seconds until `key` expires; None if it never does. Raises KeyError if it is not visible.

        >>> cache["a"] = 1
        >>> cache.set("b", 1, ttl="1h") and 3500 < cache.ttl("b") <= 3600
        True
        >>> print(cache.ttl("a"))
        None
        """
        reading = self._clock.reading()
        entry = self._visible(key)
        if entry is None:
            raise KeyError(key)
        return max(0, entry[EXPIRES] - reading.wall_ms) / 1_000 if entry[EXPIRES] else None

    def expires_at(self, key: K) -> datetime | None:
        """The moment at which `key` expires, in UTC; None if it never does. Raises KeyError if it is not visible.

        >>> cache.set("a", 1, expires_at=4102444800) and cache.expires_at("a")
        datetime.datetime(2100, 1, 1, 0, 0, tzinfo=datetime.timezone.utc)
        """
        entry = self._visible(key)
        if entry is None:
            raise KeyError(key)
        return moment(entry[EXPIRES]) if entry[EXPIRES] else None

    def version(self, key: K) -> Version | None:
        """The version of the visible entry of `key`, or None. Entries with equal versions have equal values on all
        nodes.

        >>> cache.version("a") is None
        True
        >>> cache.set("a", 1) == cache.version("a")
        True
        """
        entry = self._visible(key)
        return version_of(entry) if entry is not None else None

    def _as_key(self, key: object) -> Key:
        """The key to use in the map: `key` itself, or a short one. Raises `KeyTypeError`, the caller's fault."""
        if key.__class__ is str and len(key) <= SHORT_KEY and key.isascii():
            return key
        if key.__class__ is tuple and space_of(cast("Key", key)) is not None:
            raise KeyTypeError(f"key {key!r} stands for the clear of a namespace; use namespace({key[1]!r}).clear()")
        if key.__class__ is tuple and counter_of(cast("Key", key)) is not None:
            raise KeyTypeError(f"key {key!r} stands for a part of a counter; use incr({key[1]!r})")
        return short_key(cast("Key", key), LONGEST_KEY, self._replica.map.digest.seed)

    def _as_keys(self, key: object) -> list[Key]:
        """The keys to delete for `key`. The first is `_as_key`. A long key has one for each secret of this node."""
        own = self._as_key(key)
        if own is key:
            return [own]
        others = (short_key(cast("Key", key), LONGEST_KEY, seed) for seed in self._other_seeds)
        return [own, *(other for other in others if other != own)]
