"""One connection between a follower and its upstream: ordered frames, and then its end."""

from collections import deque
from collections.abc import Callable, Iterator

from crdtcache.testing.engine.timeline import Rank
from crdtcache_sim.engine.adapter import SimNode

__all__ = ["DOWN", "UP", "Stream"]

UP, DOWN = 0, 1
_LOCAL_NS = 30_000


class Stream:
    """From a process on the machine `here` to the replica on `there`. Cuts and delays between the two apply.

    `wake`: for each direction, what is called when a frame has arrived. `swallowed`: nothing arrives any more.
    """

    def __init__(self, number: int, here: SimNode, there: SimNode, wake: tuple[Callable[[], None], Callable[[], None]]):
        self.number, self.here, self.there = number, here, there
        self.swallowed = False
        self.was_reset = False  # whether it has ended although neither side has closed it
        self._wake = wake
        self._flying: tuple[deque[tuple[int, bytes | None]], ...] = (deque(), deque())

    def send(self, direction: int, frame: bytes | None) -> None:
        """Send a frame, or with None the end of the stream."""
        if self.swallowed:
            return
        engine, flying = self.here.engine, self._flying[direction]
        at = engine.now + (_LOCAL_NS if self.here is self.there else self.here.network.latency(self.here, self.there))
        at = max(at, flying[-1][0]) if flying else at
        flying.append((at, frame))
        engine.at(at, Rank.DELIVER, self._wake[direction])

    def take(self, direction: int) -> Iterator[bytes | None]:
        """What has arrived. During a cut it waits, and a later look finds it."""
        flying, here = self._flying[direction], self.here
        while flying and flying[0][0] <= here.engine.now and not here.network.blocked(here, self.there):
            yield flying.popleft()[1]

    def reset(self) -> None:
        """The frames in flight are lost, and both ends are notified."""
        self.was_reset = True
        for direction, flying in enumerate(self._flying):
            flying.clear()
            self.send(direction, None)

    def is_empty(self) -> bool:
        """Whether nothing is in flight."""
        return not any(self._flying)
