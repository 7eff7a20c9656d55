"""Lists the keys and values of a namespace with `pin=True` completely, or raises an error.

Such a namespace holds data that must not be evicted, so a partial listing would mislead. An ordinary listing shows only
what is in memory now. Here the node must have joined its cluster, and any evicted value is fetched. This serves both
iteration and `Namespace.mirror`, which keeps a local copy of a namespace.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import batched, repeat
from math import inf
from typing import Any, Final

from crdtcache.cache.reading import Reader
from crdtcache.cache.scans import Scans
from crdtcache.cache.state.node_state import NodeState
from crdtcache.cache.waiting_reads import Lookups, WaitPolicy
from crdtcache.config.times_and_sizes import MISSING
from crdtcache.core.entry import GHOST, LIVE, STATE, VALUE, Entry, Key, Packed, is_pinned, is_tagged
from crdtcache.core.wire import replica_calls
from crdtcache.errors import EncodeError, NoAnswer
from crdtcache.logger import log
from crdtcache.process.event_loops import event_loop
from crdtcache.process.steps import block
from crdtcache.telemetry.redaction import first_part
from crdtcache.timeouts import TIMEOUTS

FETCHED_TOGETHER: Final = 64
"""The number of evicted values that are requested at once."""

_READ_TOGETHER: Final = 2_000
_FEW: Final = 16  # so few keys are looked up, which needs no round trip if they are cached or in shared memory


class WholeReads:
    """Lists the keys of one node that have a prefix, and reads their values, completely or not at all."""

    def __init__(self, state: NodeState, reader: Reader, scans: Scans, lookups: Lookups) -> None:
        self.state = state
        self.reader = reader
        self._scans = scans
        self._lookups = lookups
        self._has_warned = False

    def keys(self, prefix: str) -> list[Key]:
        """All present keys that begin with `prefix`, also those of evicted values. Raises `NoAnswer`."""
        return self._scans.listing(partial(self._keys, prefix), is_whole=True)

    def _keys(self, prefix: str) -> list[Key]:
        in_memory = dict.fromkeys(self.reader.keys_below(prefix))
        others = [key for key in self.reader.known_keys(prefix) if key not in in_memory]
        return [*in_memory, *filter(self.entry, self.reader.prefetched(others))]

    def live_entries(self, keys: Iterable[Key], *, confirm: bool = False) -> Iterator[tuple[Key, Entry | None]]:
        """Yield each of `keys` with its entry and value, if a follower can get those from its replica in bulk.

        The other keys come with None, and the caller must then ask `entry`. Single lookups of all keys would take ten
        times as long, and would push all else out of the follower's cache.

        With `confirm`, the replica is asked even for a few keys, if a lookup misses one of them. The follower's clock
        may be ahead, so the replica may still extend that value, and would send no event for that.
        """
        for batch in batched(keys, _READ_TOGETHER, strict=False):
            rest = batch
            few = 0 if confirm and len(batch) <= _FEW and self._follower_misses(batch) else _FEW
            while len(rest) > few and (entries := self.state.rpc(replica_calls.entries(rest))):
                live = [entry if entry is not None and entry[STATE] == LIVE else None for entry in entries]
                self.reader.prefetch(key for key, entry in zip(rest, live, strict=False) if entry is None)
                yield from zip(rest, live, strict=False)
                rest = rest[len(entries) :]
            yield from zip(self.reader.prefetched(rest), repeat(None), strict=False)

    def _follower_misses(self, keys: Iterable[Key]) -> bool:
        return self.state.remote.exists and not all(map(self.reader.peek_entry, self.reader.prefetched(keys)))

    def entry(self, key: Key) -> Entry | None:
        """The entry of `key` for a complete listing of a pinned namespace, even if its value was evicted. None if the
        key is absent. Raises `NoAnswer` if this process cannot find that out.

        Pinned values are protected from eviction, but a value in such a namespace may have been written without its
        pin. If all nodes have evicted it, ordinary lookups treat its key as absent. Its entry is still returned here,
        so that the listing does not omit the key unnoticed.
        """
        entry = self.reader.peek_entry(key)
        return entry or self._scans.reread(key, partial(self.reader.last_write, key))

    def value(self, key: Key, entry: Entry) -> object:
        """The decoded value of a live `entry`, or MISSING if a tag has invalidated it. Raises `EncodeError`."""
        stored = entry[VALUE]
        value = self.reader.open(stored, key) if stored.__class__ is Packed else stored
        if value is MISSING and not is_tagged(stored):
            raise EncodeError(f"the value of {key!r} cannot be read in this process; the log says why")
        if not (self._has_warned or is_pinned(entry) or stored.__class__ is int):  # an int may be a counter's sum
            self._has_warned = True
            log.warning(
                "the key %s was written without a pin, so a full cache may lose it: write it again, now that "
                "its namespace has pin=True (logged once)",
                first_part(key),
            )
        return value

    def request(self, keys: Iterable[Key]) -> None:
        """Ask the disk or other nodes for the evicted values of `keys`, without waiting for the answers."""
        for key in keys:
            self.state.begin_fetch(key, inf)

    def is_fetching(self, key: Key) -> bool:
        """Whether the evicted value of `key`, which was requested from the disk or other nodes, may still arrive."""
        return self.state.is_fetching(key, inf)

    def fetched(self, key: Key, longest_s: float) -> object:
        """Get the evicted value of `key` from the disk or another node, waiting at most `longest_s` seconds.

        Returns MISSING if the key is gone. Raises `NoAnswer` if it exists, but nobody has sent its value.
        """
        longest_s = max(0.0, longest_s) if self.state.can_wait() else 0.0
        try:
            value = block(self._lookups.fetch(key, MISSING, WaitPolicy(longest_s, longest_s, strict=True)))
        except NoAnswer:
            value = MISSING
        if value is not MISSING or (entry := self.entry(key)) is None:
            return value
        if entry[STATE] != GHOST:
            return self.value(key, entry)
        raise NoAnswer(
            f"the value of {key!r} is not in this node's memory, and no disk or other node has sent it; "
            "see the conditions in status(), or write or delete the key"
        )

    def items(self, keys: Iterable[Key]) -> Iterator[tuple[Key, Any]]:
        """Those of `keys` that are still present, with their values. The evicted ones come last."""
        evicted = []
        for key, live in self.live_entries(keys):
            entry = live or self.entry(key)
            if entry is not None and entry[STATE] == GHOST:
                evicted.append(key)
            elif entry is not None and (value := self.value(key, entry)) is not MISSING:
                yield key, value
        for some in batched(evicted, FETCHED_TOGETHER, strict=False):
            self.request(some)
            for key in some:
                longest_s = TIMEOUTS.answer_s if event_loop() is None else TIMEOUTS.successor_s
                if (value := self.fetched(key, longest_s)) is not MISSING:
                    yield key, value
