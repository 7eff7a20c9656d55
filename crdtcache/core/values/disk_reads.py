"""Requests of peers for evicted values that only the own disk has.

The disk needs some time. Such a request waits here until the disk has answered, and is then answered like any other
(`fetches`). By then the value is in memory again, or the peer is answered that it is not here.
"""

from __future__ import annotations

from collections.abc import Callable

from crdtcache.core.entry import GHOST, STATE, Key
from crdtcache.core.link_state import Link
from crdtcache.core.map.lwwmap import LWWMap
from crdtcache.core.values.fetches import Fetches
from crdtcache.core.wire.messages import Fetch

__all__ = ["DiskReads"]

_MOST = 1_024  # requests that wait; any more are answered at once


class DiskReads:
    """The requests of one replica that wait for its disk.

    `ask(key, wanted)` begins to read a value; it is None without a disk. `wanted`: this replica wants the value itself.
    If the disk does not have it, the members are asked.
    """

    def __init__(self, lwwmap: LWWMap, links: dict[int, Link], fetches: Fetches) -> None:
        self.ask: Callable[[Key, bool], object] | None = None
        self._map = lwwmap
        self._links = links
        self._fetches = fetches
        self._waiting: dict[Key, list[tuple[int, Fetch]]] = {}
        self._count = 0

    def request(self, link: Link, fetch: Fetch) -> None:
        """A peer requests a chunk of a value."""
        entry = self._map.table.entries.get(fetch.key)
        evicted = entry is not None and entry[STATE] == GHOST and entry[:2] == fetch[1:3]
        comes = self._fetches.bytes_here(fetch.key) is not None
        if self.ask is None or not evicted or comes or not fetch.length or self._count >= _MOST:
            self._fetches.request(link, fetch)
            return
        self._count += 1
        self._waiting.setdefault(fetch.key, []).append((link.number, fetch))
        self.ask(fetch.key, False)

    def answer(self, key: Key) -> None:
        """The disk has answered. Its value is in memory again if it had one."""
        waiting = self._waiting.pop(key, [])
        self._count -= len(waiting)
        for number, fetch in waiting:
            link = self._links.get(number)
            if link is not None:
                self._fetches.request(link, fetch)
