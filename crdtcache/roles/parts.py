"""The parts of a node that its roles use."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, NamedTuple

from crdtcache.cluster.local import Changer
from crdtcache.core.outcome import Event
from crdtcache.core.replica import Replica
from crdtcache.follow.follower import Follower
from crdtcache.network.lifecycle import Life
from crdtcache.process.clocks import TimeSource
from crdtcache.process.wait import Waiters
from crdtcache.roles.line import Line

if TYPE_CHECKING:  # these import trio
    from crdtcache.network.client_port import ClientPorts
    from crdtcache.network.control import Control
    from crdtcache.storage.saver import Saver

__all__ = ["Parts"]


class Parts(NamedTuple):
    """The objects of one node, and its methods.

    `adopt`: use this backend from now on; called under the lock. `listen`: compute again whether changes become events.
    `changed`: wake the driver and the handlers. `handle`: only the handlers. `tick`: to be called often.
    `tell_gap`: tell subscribers that events were missed.
    """

    lock: AbstractContextManager[object]
    clock: TimeSource
    waiters: Waiters
    life: Life
    adopt: Callable[[Replica | Follower, Line | None, Saver | None], None]
    change: Changer
    changed: Callable[[], None]
    tell: Callable[[list[Event]], None]
    tell_gap: Callable[[], None]
    listen: Callable[[], None]
    handle: Callable[[], None]
    tick: Callable[[], None]
    control: Callable[[], Control | None]
    clients: Callable[[], ClientPorts]
    credentials: Callable[[], Any]
