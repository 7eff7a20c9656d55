"""The origins that a replica lends to its followers. Each lies near the replica's own origin.

So any member can tell from a version alone whose follower has written it, even after that follower has ended. Only
`inspect` uses this; no rule of the protocol does.

Decision: consecutive origins from a random start. Random ones from so small a range could repeat. Those of different
replicas are as unlikely to be equal as random ones, because the replicas' own origins are random.
"""

from __future__ import annotations

import random
from typing import Final

from crdtcache.core.spread.topology import GROUPS, group_of

_START_BITS: Final = 36
# The greatest distance between a lent origin and its lender. An unrelated origin is mistaken for a lent one about once
# in 60 million.
_NEAR: Final = 2 * GROUPS << _START_BITS


class LentOrigins:
    """Makes the origins for the followers of one upstream."""

    def __init__(self, rng: random.Random) -> None:
        self._number = rng.getrandbits(_START_BITS)

    def new(self, lender: int) -> int:
        """An unused origin in the group of `lender`, so its writes take the routes that the lender has links for."""
        self._number += 1
        distance = self._number * GROUPS
        return lender - distance if lender >> 63 else lender + distance


def is_lent_by(origin: int, lender: int) -> bool:
    """Whether the replica `lender` has lent `origin`. Releases up to 0.4 lend origins that do not show this."""
    return 0 < abs(origin - lender) < _NEAR and group_of(origin) == group_of(lender)
