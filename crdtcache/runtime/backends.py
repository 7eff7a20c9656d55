"""Builds the two backends from the settings."""

from __future__ import annotations

import os
import random
from typing import Final

from crdtcache.config.settings import Settings, digest_seed
from crdtcache.core.clock import Reading
from crdtcache.core.members.correction import Correction
from crdtcache.core.replica import Replica
from crdtcache.core.table.choice import new_table
from crdtcache.followers.protocol.follower import Follower
from crdtcache.followers.protocol.messages import Identity

__all__ = ["identity_of", "new_follower", "new_origin", "new_replica"]

_NEAR_BYTES: Final = 8_000_000  # the cache of a follower of its host's replica, and the minimum size of a queue
# the cache of a follower that reads shared memory: own writes, counters and missing keys
_MIRRORED_BYTES: Final = 2_000_000


def new_origin() -> int:
    """64 random bits, and not 0."""
    return int.from_bytes(os.urandom(8), "big") or 1


def _seed(settings: Settings) -> int:
    return digest_seed(settings.cluster, next(iter(settings.secret), None))


def new_replica(settings: Settings, correction: Correction, reading: Reading) -> Replica:
    """An empty replica."""
    return Replica(
        origin=new_origin(),
        name=settings.name,
        cluster=settings.cluster,
        generation=reading.wall_ms,
        rng=random.Random(),
        reading=reading,
        region=settings.region,
        zone=settings.zone,
        advertise=settings.advertise,
        seed=_seed(settings),
        tuning=settings.tuning,
        maxsize=settings.maxsize,
        max_bytes=settings.max_bytes,
        max_value_bytes=settings.max_value_bytes,
        policy=settings.policy,
        correction=correction,
        seeded=bool(settings.peers),
        isolated=settings.listen is None and not settings.peers,
    )


def new_follower(settings: Settings, correction: Correction) -> Follower:
    """An empty follower. Its queue may take as much memory as a replica would, because a write must not be lost."""
    most = settings.max_bytes
    beside = settings.one_copy_per_host and not settings.follow
    usual = (_NEAR_BYTES if beside else None, _MIRRORED_BYTES)
    alone, mirrored = (min(filter(None, (settings.follower_max_bytes or each, most)), default=None) for each in usual)
    table = new_table(settings.maxsize, alone, settings.policy)
    queue_bytes = None if most is None else max(most, _NEAR_BYTES)
    follower = Follower(table, queue_bytes, correction, random.Random(), settings.tuning, _seed(settings))
    follower.limits = alone, mirrored
    return follower


def identity_of(settings: Settings, reading: Reading) -> Identity:
    """How a new follower introduces itself."""
    return Identity(new_origin(), settings.name, settings.region, settings.zone, reading.wall_ms)
