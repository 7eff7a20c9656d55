"""The traffic that overfills the cache: a crawler asks for ever new pages, while users keep reading their sessions.

Decision: sessions are written once and read with `get`, which never asks another process. So each miss is a value that
eviction or the deploy has lost. The limits are small, so that the keys of evicted pages overflow within seconds, too.
"""

from __future__ import annotations

import time
from typing import Any

import trio

from crdtcache import Node

__all__ = ["MAXSIZE", "MAX_BYTES", "PAGE", "PAGES", "SESSIONS", "Crawl"]

MAXSIZE, MAX_BYTES = 1_200, 2_400_000
"""The limits of each service. All keys of the phases before "fill" fit into them."""
PAGES = 5_000
"""About so many pages fill the values and the index, so that the first round of forgetting begins."""
PAGE = "page:"
SESSIONS = [f"session:{number}" for number in range(100)]

_BATCH = 50  # pages between two reads of the sessions
_POLL_EVERY = 0.01  # seconds


class Crawl:
    """This traffic in the process `name`."""

    def __init__(self, cache: Node[str, Any], name: str) -> None:
        self.counts = {"pages": 0, "session_reads": 0, "session_misses": 0}
        self._cache = cache
        self._name = name

    async def log_in(self, *, writes: bool) -> float:
        """Write the sessions or wait for them, and read them once. Returns when that was, monotonic s."""
        if writes:
            self._cache.update(dict.fromkeys(SESSIONS, self._name))
        while not all(key in self._cache for key in SESSIONS):  # noqa: ASYNC110 - other processes write them
            await trio.sleep(_POLL_EVERY)
        self.read()
        return time.monotonic()

    def read(self) -> None:
        """Read each session."""
        self.counts["session_reads"] += len(SESSIONS)
        self.counts["session_misses"] += sum(self._cache.get(key) is None for key in SESSIONS)

    async def run(self, rate: float) -> None:
        """Write at most `rate` new pages per second, and read the sessions in between, until cancelled."""
        while True:
            due, first = trio.current_time() + _BATCH / rate, self.counts["pages"]
            self._cache.update({f"{PAGE}{self._name}:{number}": "x" * 100 for number in range(first, first + _BATCH)})
            self.counts["pages"] += _BATCH
            self.read()
            await self._cache.areplicated(to="all", timeout=1)  # a slow machine gets fewer pages
            await trio.sleep_until(due)
