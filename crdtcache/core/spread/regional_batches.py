"""H2: the entries of regional loads cross to other regions in batches.

They carry nothing to another region that a reader there waits for: a ghost, an announcement, the creation of a guard.
But each would take a frame, which costs more than the entry. So they wait a moment for any other frame. An invalidation
never waits, and takes them along.

Decision: a fifth of `max_drift`. Two regions may create the guard of a key within half of it without invalidating each
other's values (`cache.tags`), and the way between them needs the rest.
"""

from __future__ import annotations

from crdtcache.core.clock import MS, NEVER, Reading, stamp_ms
from crdtcache.core.entry import VALUE, Key, Order, Packed
from crdtcache.core.link_state import DIRECT, Link
from crdtcache.core.replica_state import ReplicaState
from crdtcache.core.wire.regional import GUARD, home_of


class Deferral:
    """The links of one replica whose writes wait. `due_ns`: when the first of them is to be sent."""

    def __init__(self, state: ReplicaState) -> None:
        self.due_ns = NEVER
        self._state, self._map = state, state.map
        self._hold_ms = state.tuning.max_drift_ms // 5
        self._checked: dict[int, dict[int, int]] = {}  # link -> origin -> up to which stamp its unsent writes can wait

    def holds(self, link: Link, reading: Reading) -> bool:
        """Whether a link to another region has only writes to send that can wait, and have not done so for long."""
        feed, values, checked = link.feed, link.values, self._checked.pop(link.number, {})
        if link.control or feed.asks or feed.better or feed.due_rows or link.session is not None:
            return False
        if values.requests or values.has_pushes or link.compat.questions:
            return False
        left_ms = NEVER
        for origin, cursor in feed.cursors.items():
            first = next(self._map.log.after(origin, cursor), None)
            if first is None and origin == self._map.origin and feed.carries in DIRECT:
                continue
            age_ms = reading.wall_ms - stamp_ms(first[0]) if first is not None else NEVER
            if not (0 <= age_ms < self._hold_ms and self.can_wait(origin, checked.get(origin, cursor))):
                return False
            checked[origin], left_ms = self._map.context.last.get(origin, 0), min(left_ms, self._hold_ms - age_ms)
        if left_ms == NEVER:
            return False
        self._checked[link.number] = checked
        self.due_ns = min(self.due_ns, reading.mono_ns + left_ms * MS)
        return True

    def can_wait(self, origin: int, since: int) -> bool:
        """Whether all writes of `origin` after `since` belong to regional loads."""
        log = self._map.log
        records = log.after(origin, since)
        return since >= log.floor(origin) and all(self._is_regional(key, base) for _, key, base, _ in records)

    def _is_regional(self, key: Key | None, base: Order | None) -> bool:
        """`base` is None for a plain write, which is an invalidation if its key is that of a guard."""
        if key is None or base is None:
            return home_of(key) is not None
        value = entry[VALUE] if (entry := self._map.table.entries.get(key)) is not None else None
        return home_of(key) is not None or (value.__class__ is Packed and value == GUARD)

    def release(self) -> None:
        """Poll the links again whose writes wait."""
        self._state.ready.update(dict.fromkeys(self._checked))
        self._checked = {number: each for number, each in self._checked.items() if number in self._state.links}
        self.due_ns = NEVER
