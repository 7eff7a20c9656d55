"""The globals of the service under test. Each simulated process imports this module anew."""

from __future__ import annotations

import asyncio
import time

from django.core.cache import cache
from dogpile.cache import make_region

import crdtcache.contrib.dogpile  # noqa: F401 - it registers the backend, which is faster than the search for plugins
from crdtcache import Node
from crdtcache.contrib.sessions import Sessions
from tests.swarm import outside

world = outside.current
node = cache.node if world.set_up.django else Node.from_env()
node.start().wait_ready(60)

sessions = Sessions(node, ttl="30m")
prices = node.namespace("prices", ttl="1h")
region = make_region().configure(
    "crdtcache",
    expiration_time=3600,
    arguments={"node": node, "distributed_lock": world.set_up.distributed_lock, "lock_timeout": 4},
)


def query(key, takes):
    revision = world.revisions[key]
    time.sleep(takes)
    return revision


async def aquery(key, takes):
    revision = world.revisions[key]
    await asyncio.sleep(takes)
    return revision


price = node.cached(ttl="1h", key="price:{key}")(query)
tagged_price = node.cached(ttl="1h", key="tagged:{key}", tags=["row:{key}"])(query)
aprice = node.cached(ttl="1h", key="aprice:{key}")(aquery)
atagged_price = node.cached(ttl="1h", key="atagged:{key}", tags=["row:{key}"])(aquery)
