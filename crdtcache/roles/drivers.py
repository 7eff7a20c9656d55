"""Builds the driver of each role from the settings. Importing this module imports the network, and trio."""

from __future__ import annotations

from collections.abc import Callable

from crdtcache.config.settings import Settings
from crdtcache.core.links import WIRE_MAX, WIRE_MIN
from crdtcache.core.replica import Replica
from crdtcache.core.wire.messages import Hello
from crdtcache.errors import ConfigError
from crdtcache.network.admission import Greeted
from crdtcache.network.driver import Driver
from crdtcache.network.handshake import check_hello
from crdtcache.network.transport import Seeds
from crdtcache.roles.following import Following, Source
from crdtcache.roles.line import Line
from crdtcache.roles.parts import Parts
from crdtcache.roles.place import Place
from crdtcache.roles.sources import HostSource, PeerSource, Wanted

__all__ = ["driver", "following"]


def driver(
    replica: Replica,
    settings: Settings,
    parts: Parts,
    parent: str,
    tick: Callable[[], None],
    take_follower: Callable[[Greeted], None],
) -> Driver:
    """The driver of a replica. Raises `ConfigError` for errors that show without the network."""

    def both_ticks() -> None:
        parts.tick()
        tick()

    replica.profile.advertise = settings.advertise  # not where it was before, nor where the parent of a fork is
    return Driver(
        replica,
        parts.lock,
        parts.clock,
        lambda _: parts.handle(),
        listen=settings.listen,
        peers=settings.peers,
        credentials=parts.credentials(),
        exposed=settings.exposed,
        compress=settings.compress,
        tuning=settings.tuning,
        parent=parent,
        control=parts.control(),
        clients=parts.clients(),
        tick=both_ticks,
        waiters=parts.waiters,
        take_follower=take_follower,
        has_disk=settings.path is not None,
    )


def following(line: Line, settings: Settings, parts: Parts, place: Place | None, larger: str | None) -> Following:
    """The driver of a follower: of the replica at `place`, of a `larger` one, or of the nearest. Raises as `driver`."""

    def hello() -> Hello:
        who, wall_ms = line.attachment.identity, parts.clock.reading().wall_ms
        names = (who.name, who.region, who.zone)
        return Hello(
            WIRE_MIN, WIRE_MAX, settings.cluster, 0, *names, 0, who.generation, "", wall_ms, False, follows=True
        )

    check_hello(hello())
    if place is not None:
        source: Source = HostSource(place, settings.name, line.attachment)
    else:
        credentials = parts.credentials()
        if credentials is not None:
            if settings.exposed and not all(seed.loopback for seed in Seeds(settings.peers).given):
                raise ConfigError(f"peers= are on other machines, and {settings.exposed}")
            credentials()  # it takes 0.1 s once, and raises for files that cannot be read
        wanted = Wanted(larger, 2 * (settings.max_bytes or 0)) if larger is not None else None
        source = PeerSource(settings.peers, hello, credentials, line.attachment, parts.clock, settings.tuning, wanted)
    control, clients = parts.control(), parts.clients()
    return Following(line, source, parts.lock, parts.clock, parts.waiters, control, clients, parts.tick)
