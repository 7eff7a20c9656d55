"""Notices that a node with peers is in use although nobody has started it. Its calls then work on a private copy."""

import logging
from math import inf
from typing import Final

from crdtcache.process.wait import now
from crdtcache.timeouts import TIMEOUTS

_TEXT: Final = (
    "this node is in use but was never started, so it shares nothing with other processes: call cache.start(), or "
    "put `with cache:` around its use"
)


class MissingStart:
    """Warns once if a node that should join a cluster is used without having been started.

    `seeks_peers` says that the node's settings name other processes.
    """

    def __init__(self, *, seeks_peers: bool) -> None:
        #: Whether the warning is still to come. Until then, each call runs in Python and reports its use.
        self.is_watching = seeks_peers
        self._due_s = inf

    def end(self) -> None:
        """Stop watching, because the node runs, or starts at its first use."""
        self.is_watching = False

    def note_use(self) -> bool:
        """Record a lookup or a change, and return whether it is time to warn. A program may fill its cache first."""
        if not self.is_watching:
            return False
        self._due_s = min(self._due_s, now() + TIMEOUTS.missing_start_s)
        return now() >= self._due_s

    def warn(self) -> None:
        """Log the warning, unless that was done or the node was started."""
        if self.is_watching:
            self.is_watching = False
            logging.getLogger("crdtcache").warning(_TEXT)
