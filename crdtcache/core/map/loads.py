"""Values that a function computed. A change that was made since the load began is newer than its result.

`began` gives the time of a load before it starts, and `put_loaded` stores the result as of that time. `entry.merge`
does the rest on every node.

`announce` tells the other nodes that a load has begun, so that they can wait for its result instead of running the same
function. It is an entry without a value that expires soon, so the death of the loading node delays them only briefly.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from crdtcache.core.clock import COUNTER_BITS, STEP, Reading
from crdtcache.core.entry import AS_OF, LOADING, STAMP, Key, Value, live_entry
from crdtcache.core.map.digest import Digest
from crdtcache.core.map.spaces import space_of

if TYPE_CHECKING:
    from crdtcache.core.map.lwwmap import LWWMap

__all__ = ["Forgotten", "announce", "began", "latest", "put_loaded"]

_SHARE_SHIFT = 52
_MOST_LOADED = 1_024
_LAST = STEP - 1  # the last of the numbers between two stamps


class Forgotten:
    """The time of the latest change that was forgotten, for each of 4,096 shares of the keys.

    A load may last longer than the tombstone of its key is kept. The result is not stored if a change of the same share
    was made since the load began and is forgotten already. A forgotten clear of a namespace counts for all keys.
    For the keys that were loaded last, the changes of other keys do not count: a partial replica forgets each write
    that it does not store.

    `needed`: a load has begun in this process. Before that, only the latest change of all is noted.
    """

    __slots__ = ("_digest", "_early", "_latest", "_loaded", "needed", "of_all")

    def __init__(self, digest: Digest) -> None:
        self._digest = digest
        self._latest: dict[int, int] = {}
        self._loaded: dict[Key, int] = {}
        self.of_all = 0  # the latest forgotten change that may concern any key
        self._early = 0  # the latest change that was forgotten before it was needed
        self.needed = False

    def add(self, key: Key, as_of: int) -> None:
        """Note that the latest change of `key` is forgotten."""
        if not self.needed:
            self._early = max(self._early, as_of)
            return
        if space_of(key) is not None:
            self.add_all(as_of)
            return
        share = self.share_of(key)
        self._latest[share] = max(self._latest.get(share, 0), as_of)
        if key in self._loaded:
            self._loaded[key] = max(self._loaded[key], as_of)

    def load(self, key: Key) -> None:
        """A load of `key` begins. From now on, note the changes of this key apart from those of its share."""
        self.needed = True
        self._loaded[key] = self._loaded.pop(key) if key in self._loaded else self.latest(key)
        if len(self._loaded) > _MOST_LOADED:
            del self._loaded[next(iter(self._loaded))]

    def add_all(self, as_of: int) -> None:
        """Note that changes of any keys up to this time may be forgotten."""
        self.of_all = max(self.of_all, as_of)

    def need_all(self) -> None:
        """From now on, absent keys may have been forgotten at any time, also before a load had begun."""
        self.needed = True
        self.add_all(self._early)

    def set_back(self, last: int) -> None:
        """The clock was set back to `last`. All changes that are forgotten count as made until then."""
        self._latest.clear()
        self._loaded.clear()
        self._early = self.of_all = last

    def share_of(self, key: Key) -> int:
        """The share of the keys to which `key` belongs."""
        return self._digest.keyhash64(key) >> _SHARE_SHIFT

    def latest(self, key: Key) -> int:
        """The time of the latest forgotten change that may concern `key`; 0 for none."""
        own = self._loaded.get(key)
        if own is None:
            own = self._latest.get(self.share_of(key), 0) if self._latest else 0
        return max(own, self.of_all)


def latest(held: LWWMap, key: Key) -> int:
    """The `as_of` of the latest change of `key` that is known here, clears included; 0 for none."""
    entry = held.store.entries.get(key)
    return max(entry[AS_OF] if entry is not None else 0, held.mark_of(key)[0])


def began(held: LWWMap, key: Key, reading: Reading, *, writes: bool = False) -> int:
    """The `as_of` of a load of `key` that begins now. It is above every change that is known here, and below the next.

    A change that arrives later beats the load if it was made up to `max_drift` before it, because clocks differ by as
    much. A needless second load is better than a value from before the change.

    `writes`: the function changes what the value comes from. Then it is a stamp, as that of any change. So its result
    is newer than the loads that began before it ended.
    """
    held.forgotten.load(key)
    counted = [held.store.entries[register][AS_OF] for register in held.registers.get(key, ())]
    known = max(latest(held, key), held.forgotten.latest(key), *counted)
    if writes:
        return held.clock.issue(reading.wall_ms, known)
    return max(known, (reading.wall_ms - held.tuning.max_drift_ms) << COUNTER_BITS) | _LAST


def put_loaded(
    held: LWWMap, key: Key, value: Value, expires_at: int, as_of: int, reading: Reading, *, writes: bool = False
) -> int:
    """Write a value that was loaded since `as_of`. Returns its stamp, or 0 if the key may have changed since then.

    `writes`: as in `began`. Also returns 0 if the function took longer than half of `max_drift`. A load that began
    before it ended may have read the old value, and would win.
    """
    old = held.store.entries.get(key)
    if as_of < max(latest(held, key), held.forgotten.latest(key)):
        return 0
    if writes and old is not None and as_of < old[STAMP] and not old[AS_OF] & _LAST:
        return 0  # the functions overlap, and nothing says which of them was the last to change the source
    if writes and reading.wall_ms - (as_of >> COUNTER_BITS) > held.tuning.max_drift_ms // 2:
        return 0
    stamp = held.clock.issue(reading.wall_ms, old[STAMP] if old is not None else 0)
    if as_of > stamp:
        return 0  # the clock was set back since then, so nothing tells which changes came later
    # Other nodes keep a tombstone only for a limited time. So a load counts as at most `load_ms` long.
    as_of = max(as_of, stamp - (held.tuning.load_ms() << COUNTER_BITS))
    held.write(key, live_entry(stamp, held.origin, expires_at, value, as_of), old, reading)
    return stamp


def announce(held: LWWMap, key: Key, expires_at: int, reading: Reading) -> None:
    """Write that this node loads `key`, which has no value here, until `expires_at` (Unix ms).

    It is as of the latest change that is known here. So it never hides a value that another node holds, and the
    result of the load replaces it. Of two nodes that announce a load at once, the earlier one is to win: its entry is
    as of a little later.
    """
    old = held.store.entries.get(key)
    known = latest(held, key)
    as_of = max(known, (known | _LAST) - 1 - reading.wall_ms % (_LAST - 1))
    stamp = held.clock.issue(reading.wall_ms, max(as_of, old[STAMP] if old is not None else 0))
    held.write(key, (stamp, held.origin, stamp, held.origin, expires_at, as_of, LOADING, None), old, reading)
