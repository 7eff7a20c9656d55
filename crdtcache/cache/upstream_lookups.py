"""Lookups of the entries that the backend lacks. This is where the two roles of a node differ for its callers.

A replica knows every key. A follower knows only those that it caches, and only while its lease lasts. So lookups and
conditional writes ask `Remote` first, in either role: in a replica it has nothing, and answers at once.
"""
# ruff: noqa: ARG002

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, cast

from crdtcache.core.clock import NEVER
from crdtcache.core.entry import Entry, Key
from crdtcache.core.table.table import Table
from crdtcache.followers.connection import Connection
from crdtcache.followers.protocol.follower import Follower


class Remote:
    """The entries that only another process has. This class is that of a replica, which has all entries itself."""

    #: Whether there can be any. The paths whose time counts read this instead of making a call.
    exists = False

    def young(self, table: Table) -> dict[Any, Entry]:
        """The dict in which a hit looks its key up."""
        return cast("dict[Any, Entry]", table.young)

    def lease_ms(self) -> int:
        """The Unix ms until which the entries of the table may be shown."""
        return NEVER

    def check_lease(self) -> None:
        """Empty the table if that time is over."""

    def lacks(self, key: Key) -> bool:
        """Whether a lookup of `key` would have to ask. It needs no lock."""
        return False

    def is_counter(self, key: Key, table: Table) -> bool:
        """Whether the entry of `key` in `table` is the sum of a counter."""
        return key in table.sums

    def shared(self, key: Key, *, with_value: bool = True) -> Entry | None:
        """The visible entry of a `key` that is not cached, if the shared memory of the host has it."""
        return None

    def ask(self, key: Key, *, patient: bool = False) -> Entry | None:
        """Fetch the visible entry of `key`. `patient`: wait as a thread does, also in an event loop."""
        return None

    def ask_all(self, keys: Iterable[Key], *, patient: bool = False) -> None:
        """Fetch the entries of `keys` into the table, in one round trip."""

    def rpc(self, name: str, *arguments: object, patient: bool = False) -> Any:
        """The upstream's answer to a call, or None. `patient`: wait as a thread does, also in an event loop."""
        return None


class AtUpstream(Remote):
    """The entries of a follower's upstream. `interrupts`: whether this thread is in the middle of a change."""

    exists = True

    def __init__(self, connection: Connection, wall_ms: Callable[[], int], interrupts: Callable[[], bool]) -> None:
        self._connection, self._follower, self._lock = connection, connection.follower, connection.lock
        self._wall_ms, self._interrupts = wall_ms, interrupts

    def young(self, table: Table) -> dict[Any, Entry]:
        """The young group, behind a check of the lease."""
        return Leased(self._follower, self._wall_ms, self.check_lease)

    def lease_ms(self) -> int:
        """The end of the lease (N6)."""
        return max(0, self._follower.lease_ms)

    def check_lease(self) -> None:
        """Let the follower drop its cache, if its lease is over."""
        if not self._interrupts():
            with self._lock:
                self._follower.check_lease(self._wall_ms())

    def lacks(self, key: Key) -> bool:
        """Whether neither the entry of `key` is cached, nor the fact that it has none."""
        return key not in self._follower.table.entries

    def is_counter(self, key: Key, table: Table) -> bool:
        """A follower stores a sum as a plain value, and notes apart that it is one."""
        return key in self._follower.near.sums

    def shared(self, key: Key, *, with_value: bool = True) -> Entry | None:
        """Read the mirror of the host, if there is one."""
        if self._follower.table.mirror is None or self._interrupts():
            return None
        with self._lock:
            return self._follower.shared(key, self._wall_ms(), with_value=with_value)

    def ask(self, key: Key, *, patient: bool = False) -> Entry | None:
        """Ask the upstream, unless the key is cached."""
        return self._connection.ask(key, patient=patient)

    def ask_all(self, keys: Iterable[Key], *, patient: bool = False) -> None:
        """Ask the upstream for those of `keys` that are not cached."""
        self._connection.ask_all(keys, patient=patient)

    def rpc(self, name: str, *arguments: object, patient: bool = False) -> Any:
        """Call the upstream. None if it does not answer."""
        return self._connection.rpc(name, *arguments, patient=patient)


class Leased(dict[Any, Entry]):
    """Stands in for the young group of `follower`, and shows its entries only while its lease lasts (N6).

    Once the lease is over, it calls `end_lease`, which empties the group.

    The lookup itself must check the clock. A process that was paused may serve a request before any other thread runs.
    """

    __slots__ = ("_end_lease", "_follower", "_wall_ms", "_young")

    def __init__(self, follower: Follower, wall_ms: Callable[[], int], end_lease: Callable[[], None]) -> None:
        super().__init__()
        self._follower = follower
        self._young = cast("dict[Any, Entry]", follower.table.young)
        self._wall_ms = wall_ms
        self._end_lease = end_lease

    def __getitem__(self, key: object) -> Entry:
        if self._wall_ms() >= self._follower.lease_ms:
            self._end_lease()
        return self._young[key]

    def get(self, key: object, default: Any = None) -> Any:
        """The entry of `key`, or `default`. This does not count as a use of the key."""
        if self._wall_ms() >= self._follower.lease_ms:
            self._end_lease()
        return self._young.get(key, default)
