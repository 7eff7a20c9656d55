"""Random numbers, keyed by the identity of the decision: its kind, its nodes and its time.

The latency of a frame or the choice of a peer is a hash of the seed and that identity. It is never the next number of a
shared stream. So if one operation is taken out of a plan, all other decisions stay the same. Then a shrinker can take
out almost everything. (Measured in a study for this project: a failing plan shrank to 1 operation instead of 7.)

Decision: blake2b of packed integers. It takes a microsecond, is in the standard library, and is the same on every
platform.
"""

import random
import struct
from hashlib import blake2b

__all__ = ["CoreRandom", "SeededNumbers"]

_pack = struct.Struct("<qqqq").pack
_MASK = (1 << 64) - 1


class SeededNumbers:
    """The random numbers of one seed."""

    __slots__ = ("_keyed",)

    def __init__(self, seed: int) -> None:
        self._keyed = blake2b(digest_size=8, key=seed.to_bytes(16, "little", signed=True))

    def number(self, purpose: int, a: int = 0, b: int = 0, c: int = 0) -> int:
        """64 bits that depend only on the seed and on their purpose."""
        hashed = self._keyed.copy()
        hashed.update(_pack(purpose, a, b, c))
        return int.from_bytes(hashed.digest(), "little")


class CoreRandom(random.Random):
    """The `Random` of a replica. It gets a new key before each call into the replica, so no draw depends on earlier
    ones.

    The key is computed at the first draw, because most calls draw nothing.
    """

    def __init__(self, numbers: SeededNumbers, node: int, incarnation: int) -> None:
        super().__init__(0)
        self._numbers = numbers
        self._node = (node << 20) | incarnation
        self._what = 0
        self._when = 0
        self._state = -1

    def rekey(self, what: int, when: int) -> None:
        """Set the decision for the next draws, and its time in ns."""
        self._what, self._when, self._state = what, when, -1

    def _next(self) -> int:
        if self._state < 0:
            self._state = self._numbers.number(1, self._node, self._what, self._when)
        self._state = (self._state + 0x9E3779B97F4A7C15) & _MASK
        mixed = self._state
        mixed = ((mixed ^ (mixed >> 30)) * 0xBF58476D1CE4E5B9) & _MASK
        mixed = ((mixed ^ (mixed >> 27)) * 0x94D049BB133111EB) & _MASK
        return mixed ^ (mixed >> 31)

    def random(self) -> float:
        """A float in [0, 1)."""
        return (self._next() >> 11) * 2.0**-53

    def getrandbits(self, k: int, /) -> int:
        """`k` bits."""
        bits = 0
        for _ in range(0, k, 64):
            bits = (bits << 64) | self._next()
        return bits >> (-k % 64) if k else 0
