"""Notes when a web request began, so that a page is not stored if one of its tags was invalidated since then."""

import weakref
from math import ceil
from typing import Final, Protocol

from crdtcache.process.wait import now


class Stamps(Protocol):
    """The clock of a node."""

    def known_stamps(self) -> tuple[int, int]:
        """The latest stamp, and the latest invalidation of a tag, that this process knows."""


_of_pages: Final[set[weakref.ref[Stamps]]] = set()


def note_starts_for(stamps: Stamps) -> None:
    """From now on, have each request read this clock when it begins."""
    _of_pages.add(weakref.ref(stamps, _of_pages.discard))


class RequestStart:
    """The moment at which the cache first saw a request."""

    __slots__ = ("_began_s", "_stamps")

    def __init__(self) -> None:
        self._began_s = now()
        self._stamps: dict[weakref.ref[Stamps], tuple[int, int]] = {}
        for each in _of_pages.copy():  # unlike `tuple`, it is safe from a garbage collection that drops a node
            if (stamps := each()) is not None:
                self._stamps[each] = stamps.known_stamps()

    def age_ms(self) -> int:
        """The time since that moment, rounded up."""
        return ceil(1_000 * (now() - self._began_s))

    def stamps_of(self, stamps: Stamps) -> tuple[int, int]:
        """What one node knew at that moment."""
        return self._stamps.get(weakref.ref(stamps), (0, 0))
