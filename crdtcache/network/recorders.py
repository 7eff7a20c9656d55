"""Tells the command `crdtcache record` how far replication has come on this replica.

The command (`crdtcache_sim.recording`) passes the handshake as a member does, but with the writer ID 0 and the field
`records` set. It then sends a frame for each sample (`Answer`) that it wants. The replication protocol never learns of
this connection, and no sample contains a key or a value.
"""

from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import NamedTuple

import msgpack
import trio

from crdtcache.core.clock import Reading
from crdtcache.core.replica import Replica
from crdtcache.logger import log
from crdtcache.network.link import FrameStream, Traffic
from crdtcache.process.clocks import TimeSource

_IDLE_S = 10.0  # a recorder that asks nothing for so long is cut off, or has ended


class MemberNews(NamedTuple):
    """What a replica tells `crdtcache record` about another member: who it is, whether it seems alive, how far the
    writes for it lag, and how long it has been silent. A later release may add fields at the end.
    """

    origin: int
    generation: int
    name: str
    region: str
    address: str
    standing: str
    backlog_ms: int | None  # None without a link
    unheard_ms: int


class Answer(NamedTuple):
    """One sample that a replica gives to `crdtcache record`: how far it has each writer's writes at `wall_ms`, its view
    of the members, and the bytes that it has sent. A later release may add fields at the end.
    """

    wall_ms: int
    #: By origin, its last write here and its frontier. Only the origins that have changed since the previous answer.
    frontiers: dict[int, tuple[int, int]]
    prune_point: int  # the frontier of all other origins
    members: list[MemberNews]
    sent_bytes: dict[str, int]  # to the members of each region, since the start


@trio.lowlevel.enable_ki_protection
async def serve_recorder(
    link: FrameStream,
    replica: Replica,
    lock: AbstractContextManager[object],
    clock: TimeSource,
    traffic: Mapping[str, Traffic],
) -> None:
    """Send a sample of this replica's replication progress for each request that `crdtcache record` makes on `link`.

    It ends when the recorder hangs up or falls silent.
    """
    told: dict[int, tuple[int, int]] = {}
    try:
        with trio.move_on_after(_IDLE_S) as idle:
            while True:
                await link.receive()
                idle.relative_deadline = _IDLE_S
                with lock:
                    answer = _answer_of(replica, clock.reading(), told, traffic)
                told |= answer.frontiers
                await link.send([msgpack.packb(answer)])
    except Exception as error:  # noqa: BLE001 - a recorder must not end the node's run
        log.debug("a recorder has gone: %r", error)
    finally:
        await link.close()


def _answer_of(
    replica: Replica, reading: Reading, told: Mapping[int, tuple[int, int]], traffic: Mapping[str, Traffic]
) -> Answer:
    report = replica.report
    last_writes = report.last_writes
    frontiers = {origin: (last_writes.get(origin, 0), stamp) for origin, stamp in report.frontier.items()}
    changed = {origin: stamps for origin, stamps in frontiers.items() if told.get(origin) != stamps}
    members = []
    for peer in report.peers(reading.mono_ns):
        identity = (peer.origin, peer.generation, peer.name, peer.region, peer.address)
        unheard_ms = report.unheard_ms(peer.origin, reading.mono_ns)
        members.append(MemberNews(*identity, peer.standing, report.backlog_ms(peer), unheard_ms))
    sent_bytes = {region: each.sent for region, each in traffic.items()}
    return Answer(reading.wall_ms, changed, report.prune_point, members, sent_bytes)
