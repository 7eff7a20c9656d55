"""Builds the driver of each role from the settings. A driver imports only what it needs: a worker needs no trio."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from crdtcache.config.settings import Settings
from crdtcache.core.replica import Replica
from crdtcache.followers.connection import Connection
from crdtcache.followers.driver import FollowerDriver
from crdtcache.followers.host_lock import HostLock
from crdtcache.followers.protocol.role import RoleMachine
from crdtcache.followers.sources import HostSource, Source
from crdtcache.runtime.components import Components

if TYPE_CHECKING:  # these import trio
    from crdtcache.network.admission import Admitted
    from crdtcache.network.driver import Driver
    from crdtcache.network.tls import CredentialSource

__all__ = ["credentials_of", "follower_driver", "replica_driver", "wake_handlers"]


def credentials_of(settings: Settings) -> CredentialSource | None:
    """The source of a node's certificates; None without `secret=` and `tls=`."""
    if not settings.secret and settings.tls is None:
        return None
    from crdtcache.network import certificates  # takes 65 ms, for `cryptography`

    if settings.tls is not None:
        return certificates.FromFiles(settings.tls)
    return partial(certificates.from_secrets, settings.secret, settings.cluster)


def replica_driver(
    replica: Replica,
    settings: Settings,
    parts: Components,
    parent: str,
    tick: Callable[[], None],
    take_follower: Callable[[Admitted], None],
) -> Driver:
    """The driver of a replica. Raises `ConfigError` for errors that show without the network."""
    from crdtcache.network.driver import Driver

    def both_ticks() -> None:
        parts.tick()
        tick()

    replica.profile.advertise = settings.advertise  # not where it was before, nor where the parent of a fork is
    return Driver(
        replica,
        parts.state.lock,
        parts.state.clock,
        lambda _: wake_handlers(parts),
        listen=settings.listen,
        peers=settings.peers,
        credentials=credentials_of(settings),
        exposed=settings.exposed,
        compress=settings.compress,
        tuning=settings.tuning,
        parent=parent,
        control=parts.control(replica.origin),
        clients=parts.clients(),
        tick=both_ticks,
        waiters=parts.waiters,
        take_follower=take_follower,
        has_disk=settings.path is not None,
    )


def wake_handlers(parts: Components) -> None:
    """Wake the thread of the event handlers, because events may have arrived."""
    if (thread := parts.state.subscriptions.thread).asleep:
        thread.wake()


def follower_driver(
    connection: Connection, settings: Settings, parts: Components, role: RoleMachine, host_lock: HostLock | None
) -> FollowerDriver:
    """The driver of a follower: of the replica with `host_lock`, else of the nearest. Raises as `replica_driver`."""
    if host_lock is None:
        from crdtcache.followers.discovery import PeerSource

        source: Source = PeerSource(connection, settings, credentials_of(settings), role.larger)
    elif settings.one_copy_per_host == "process":
        from crdtcache.followers.spawn import ProcessSource

        source = ProcessSource(connection, host_lock, settings, sys.modules["crdtcache"].__version__)
    else:
        source = HostSource(connection, host_lock)
    control = parts.control(connection.attachment.identity.number)  # its siblings and its replica know it by that
    return FollowerDriver(connection, source, role, parts.waiters, control, parts.tick)
