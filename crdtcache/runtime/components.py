"""The components of a node that its roles use."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

from crdtcache.cache.state import State
from crdtcache.network.control import Control
from crdtcache.network.state import Run
from crdtcache.process.wait import Waiters

if TYPE_CHECKING:  # this imports trio
    from crdtcache.network.client_port import ClientPorts

__all__ = ["Components"]


class Components(NamedTuple):
    """The components that both roles share. None of them starts or stops anything."""

    state: State
    run: Run
    waiters: Waiters
    #: To be called often while the node runs.
    tick: Callable[[], None]
    #: Makes the control socket for this origin, unless it is switched off.
    control: Callable[[int], Control | None]
    #: Makes the ports of `resp=` and `http=`.
    clients: Callable[[], ClientPorts]
