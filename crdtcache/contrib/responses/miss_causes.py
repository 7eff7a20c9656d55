"""Finds out why a route never hits, by comparing each miss with the previous one of its URL."""

from __future__ import annotations

import threading
from collections import Counter
from typing import Final

from crdtcache.contrib.responses.request_keys import RequestKey

#: After this many repeated requests that differ, and no hit, the route is reported.
_ENOUGH_REPEATS: Final = 10
_MOST_URLS: Final = 256
_MOST_NAMED: Final = 5
_LONGEST_NAME: Final = 60


class MissCauses:
    """The differences between the misses of one route in this process. It keeps only hashes of their values."""

    def __init__(self) -> None:
        #: Whether the route has had a hit, or has been reported.
        self.is_settled = False
        self._lock = threading.Lock()
        self._latest: dict[int, set[tuple[str, int]]] = {}
        self._differences: Counter[str] = Counter()
        self._repeats = 0

    def note(self, key: RequestKey) -> list[str]:
        """Note a miss. Once there are enough, this returns the parts of the requests that differ most often."""
        if self.is_settled or not self._lock.acquire(blocking=False):
            return []
        try:
            self._compare(hash(key.target), _parts_of(key))
            if self._repeats < _ENOUGH_REPEATS:
                return []
            self.is_settled = True
            most = max(self._differences.values())
            return sorted(part for part, count in self._differences.items() if count == most)[:_MOST_NAMED]
        finally:
            self._lock.release()

    def _compare(self, url: int, parts: set[tuple[str, int]]) -> None:
        if differing := parts ^ self._latest.pop(url, parts):
            self._differences.update({part for part, _ in differing})
            self._repeats += 1
        self._latest[url] = parts
        if len(self._latest) > _MOST_URLS:
            del self._latest[next(iter(self._latest))]


def _parts_of(key: RequestKey) -> set[tuple[str, int]]:
    headers = {(f"the header {name[:_LONGEST_NAME]!r}", hash(value)) for name, value in key.headers}
    arguments = {(f"the argument {name}", hash(ascii(item))) for name, item in key.arguments}
    return {*headers, *arguments, ("the session", hash(key.session))}
