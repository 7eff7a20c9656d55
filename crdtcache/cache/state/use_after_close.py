"""Notices that a node is still in use after it has left its cluster. Its calls then work, but on a private copy."""

import logging
from typing import Final

from crdtcache.telemetry.conditions import Condition

_TEXT: Final = (
    "this node is closed but still in use: its changes reach no peer, and its values grow stale. The end of "
    "`with cache:` closes it too; call start() to join again"
)


class UseAfterClose:
    """Warns once if a node is used after its close, and reports that in its status until the next start."""

    def __init__(self) -> None:
        #: Whether the node has left its peers.
        self.is_watching = False
        self._was_used = False
        self._has_warned = False

    def end(self) -> None:
        """Stop watching, because the node runs again."""
        self.is_watching = self._was_used = False

    def note(self) -> None:
        """Record a lookup or a change."""
        self._was_used = self.is_watching
        if self._was_used and not self._has_warned:
            self._has_warned = True
            logging.getLogger("crdtcache").warning(_TEXT)

    def conditions(self) -> list[Condition]:
        """The condition for `status()`, if it holds."""
        return [Condition("closed", "", _TEXT)] if self._was_used else []
