"""M1 and M2: claims of members about each other. The greatest one wins, as with versions of an entry.

    alive --not heard--> suspect --still not heard--> down        left: it said so itself
      ^                     |                          |
      '----- it refutes, with a higher incarnation ----'

Decision: the time that a suspect has depends on the number of members that suspect it (Lifeguard). It falls from six
times the least time to the least time, with three more accusers. So one slow process suspects many members and gets
none of them declared down. Refused: a fixed time. It is slow for all members, or too short when the observer stalls.
Source: Das, Gupta, Motivala 2002 (SWIM); Dadgar, Phillips, Currey 2018 (Lifeguard).
"""

from __future__ import annotations

import math
from enum import IntEnum
from typing import NamedTuple

from crdtcache.core.clock import MS

__all__ = ["MOST", "Claim", "Standing", "Suspicion"]

MOST = 1 << 60
"""A greater generation or incarnation is made up, and cannot be exceeded later."""


class Standing(IntEnum):
    """The standing of a member. With the same incarnation, a later one beats an earlier one."""

    ALIVE = 0
    SUSPECT = 1
    DOWN = 2
    LEFT = 3


class Claim(NamedTuple):
    """A statement about one process. The greater tuple replaces the smaller one."""

    generation: int  # the start of the process: a later one of the same name replaces an earlier one
    incarnation: int  # raised by the accused member, to refute a claim
    standing: int

    @property
    def gone(self) -> bool:
        """Whether the process is down or has left."""
        return self.standing >= Standing.DOWN


_MOST_CONFIRMATIONS = 3
_SPAN = 6  # a suspect with a single accuser has this many times the least time


class Suspicion:
    """The time that a suspect has left to refute: `least_ms` with enough accusers, six times that with one.

    `linked`: how many others surely have a link to the suspect, if not all members should have one.
    """

    __slots__ = ("_accusers", "_expected", "_least_ns", "_start_ns")

    def __init__(self, members: int, least_ms: int, now_ns: int, linked: int | None = None) -> None:
        self._start_ns = now_ns
        # One accuser is never enough at once. Of two members, the other may be right. Of three, the third may not know.
        self._expected = min(_MOST_CONFIRMATIONS, max(1, members - 2) if linked is None else linked)
        self._least_ns = round(least_ms * max(1.0, math.log10(max(members, 1)))) * MS
        self._accusers: dict[int, None] = {}

    def confirm(self, accuser: int) -> bool:
        """Add an accuser. Returns whether it is new and counts."""
        if accuser in self._accusers or len(self._accusers) > self._expected:
            return False
        self._accusers[accuser] = None
        return True

    def restart(self, now_ns: int) -> None:
        """Begin again, because this process was stalled. It could not hear the suspect meanwhile."""
        self._start_ns = now_ns

    @property
    def ends_ns(self) -> int:
        """When the suspect is declared down, unless it refutes."""
        others = max(0, len(self._accusers) - 1)  # without the first one
        share = math.log(others + 1) / math.log(self._expected + 1) if self._expected else 1.0
        most = self._least_ns * _SPAN
        return self._start_ns + max(self._least_ns, round(most - (most - self._least_ns) * share))
