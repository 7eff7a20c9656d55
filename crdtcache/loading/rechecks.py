"""A second look at a key, a moment after a write-through has stored it.

The value of a write-through is ordered by the time before the database changed, so that it loses to later writers.
Another node may have changed the key after that time and before the commit, and may then have loaded the old row. That
load wins everywhere, and this node could not know of it when it stored. So it looks again when the news has had time
to arrive, and deletes the key if its latest change is from that span.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from crdtcache.process.forks import in_children
from crdtcache.process.wait import now

__all__ = ["later"]

log = logging.getLogger("crdtcache")

DELAY_S: Final = 1.0
_STEP_S: Final = 0.05  # the shortest sleep, so that a busy writer does not wake the thread for each write


class _Rechecks:
    """The calls that are due, and a thread that exists only while there are any."""

    def __init__(self) -> None:
        self.renew()

    def renew(self) -> None:
        self._due: deque[tuple[float, Callable[[], object]]] = deque()
        self._running = threading.Lock()

    def add(self, call: Callable[[], object]) -> None:
        self._due.append((now() + DELAY_S, call))
        if self._running.acquire(blocking=False):
            try:
                threading.Thread(target=self._run, name="crdtcache rechecks", daemon=True).start()
            except RuntimeError:  # the process ends, or has no room for a thread
                self._running.release()

    def _run(self) -> None:
        while True:
            with suppress(IndexError):
                while True:
                    at, call = self._due.popleft()
                    if at > now():
                        time.sleep(max(at - now(), _STEP_S))
                    try:
                        call()
                    except Exception:
                        log.exception("the second look at a key that was written through has failed")
            self._running.release()
            if not (self._due and self._running.acquire(blocking=False)):
                return


_rechecks: Final = _Rechecks()
in_children(_rechecks.renew)

later: Final = _rechecks.add
"""Make a call in `DELAY_S`, in another thread."""
