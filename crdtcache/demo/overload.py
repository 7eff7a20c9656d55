"""The traffic that overloads a slow link: one process writes a burst of images, and then logs some users out.

Decision: the evidence is the order of events in another region, not a time. Log-outs that arrive before images which
were written earlier have overtaken the backlog, however slow the machine is.
"""

from __future__ import annotations

import os
import time
from typing import Any

import trio

from crdtcache import Node
from crdtcache.demo.witness import Seen

__all__ = ["BACKLOG_S", "IMAGES", "LINK_BITS", "LOGINS", "OVERLOAD", "Overload"]

OVERLOAD = "overload:"
LOGINS = [f"{OVERLOAD}login:{number}" for number in range(20)]
IMAGES = [f"{OVERLOAD}image:{number}" for number in range(160)]
_IMAGE_BYTES = 3_000  # random, so that compression saves nothing
LINK_BITS = 1_000_000
"""The rate of the slow link, in bits per second."""
BACKLOG_S = len(IMAGES) * _IMAGE_BYTES * 8 / LINK_BITS
"""The seconds that the slow link needs for the images."""

_POLL_EVERY = 0.01  # seconds


class Overload:
    """This traffic in one process, which writes it or observes it. Times are monotonic seconds."""

    def __init__(self, cache: Node[str, Any]) -> None:
        self._cache = cache
        self._logouts: list[float] = []  # when each one arrived
        self._images: list[float] = []  # when each one arrived
        self._overtaken = 0  # images that were still missing at the latest log-out
        cache.on("set", "deleted", prefix=OVERLOAD, call=self._observe)

    async def log_in(self) -> float:
        """Write the log-ins, and wait until all processes have them. Returns when that was."""
        self._cache.update(dict.fromkeys(LOGINS, True))
        await self._cache.areplicated(to="all", timeout=None)
        return time.monotonic()

    async def burst(self) -> float:
        """Write the images, and then delete the log-ins. Returns when that was."""
        self._cache.update({key: os.urandom(_IMAGE_BYTES) for key in IMAGES})
        for key in LOGINS:
            self._cache.delete(key)
        return time.monotonic()

    def _observe(self, event: Seen) -> None:
        if event.kind == "deleted" and event.key in LOGINS:
            self._logouts.append(time.monotonic())
            self._overtaken = len(IMAGES) - len(self._images)
        elif event.kind == "set" and event.key in IMAGES and len(event.value) == _IMAGE_BYTES:
            self._images.append(time.monotonic())

    async def arrivals(self, seconds: float) -> dict[str, Any]:
        """Wait at most `seconds` for the whole burst. A time is None if something has not arrived."""
        with trio.move_on_after(seconds):
            while len(self._logouts) < len(LOGINS) or len(self._images) < len(IMAGES):  # noqa: ASYNC110
                await trio.sleep(_POLL_EVERY)
        return {
            "logouts_at": self._logouts[-1] if len(self._logouts) == len(LOGINS) else None,
            "images_at": self._images[-1] if len(self._images) == len(IMAGES) else None,
            "overtaken": self._overtaken,
        }

    async def clean_up(self) -> float:
        """Delete the images everywhere, because the next phase needs their room. Returns when that was."""
        for key in IMAGES:
            self._cache.delete(key)
        await self._cache.areplicated(to="all", timeout=None)
        return time.monotonic()
