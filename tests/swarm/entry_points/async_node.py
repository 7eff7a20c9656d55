"""Handlers that await the async versions of `Node`'s calls."""

import asyncio
import json
from contextlib import suppress
from functools import partial

from crdtcache import LockError, LockNotOwnedError
from crdtcache.contrib.sessions import SessionEnded
from tests.swarm import web
from tests.swarm.entry_points.holding import Held

WRITES = ("one", "region", "all")
READS = ("one",)
LOADERS = ("function", "tag", "namespace", "page", "page-tag")
COPIES = ("fill", "fill-tag", "nested")


async def _confirm(service):
    if not service.world.set_up.middleware:
        await service.node.areplicated(to="region", timeout=1, skip_stalled=True)


async def put(service, key, value, ttl, how):
    await service.node.aset(key, value, ttl)
    return how != "one" and (await service.node.areplicated(to=how)).ok


async def get(service, key, how="one"):
    return await service.node.afetch(key)


async def touch(service, key, ttl):
    return await service.node.atouch(key, ttl)


async def delete(service, key, how):
    await service.node.adelete(key)
    await _confirm(service)


async def log_in(service, user):
    service.world.cookies[user] = await service.sessions.alog_in(user, {"cart": 0})


async def visit(service, user):
    return (await service.sessions.aget(service.world.cookies[user]) or {}).get("cart")


async def save(service, user, cart, takes):
    if await visit(service, user) is None:
        return False
    await asyncio.sleep(takes)
    try:
        await service.sessions.asave(service.world.cookies[user], {"user": user, "cart": cart})
    except SessionEnded:
        return False
    return True


async def log_out(service, user, everywhere):
    if everywhere:
        await service.sessions.alog_out_everywhere(user)
    else:
        await service.sessions.alog_out(service.world.cookies[user])


async def _fill(service, key, takes, tags):
    if (row := await service.node.afetch(f"filled:{key}")) is None:
        row = await service.aquery(key, takes)
        await service.node.aset(f"filled:{key}", row, "1h", tags=tags)
    return tuple(row)


async def load(service, key, loader, takes):
    if loader.startswith("fill"):
        return await _fill(service, key, takes, [f"row:{key}"] if loader == "fill-tag" else ())
    if loader == "nested":
        return await service.ainvoice(key, takes)
    if loader.startswith("page"):
        page = await web.afetch(service.apps.fastapi, f"/{loader}/{key}?takes={takes}")
        return tuple(json.loads(page.text))
    if loader == "namespace":
        return await service.prices.aget_or_set(key, partial(service.aquery, key, takes))
    return await (service.atagged_price if loader == "tag" else service.aprice)(key, takes)


async def change(service, key, loader):
    revision = service.world.update(key)
    if loader == "namespace":
        await service.prices.aclear()
    elif loader.endswith("tag"):
        await service.node.ainvalidate_tags(f"row:{key}")
    elif loader == "fill":
        await service.node.adelete(f"filled:{key}")
    else:
        await service.node.adelete(service.aprice.key(key, 0))
    await _confirm(service)
    return revision


async def authorize(service, key, loader):
    if loader == "namespace":
        return await service.rights.aget_or_set(key, partial(service.aquery, key, 0))
    return await service.arole(key, 0)


async def revoke(service, key, loader):
    revision = service.world.update(key)
    if loader == "namespace":
        await service.rights.adelete(key)
    else:
        await service.node.adelete(service.arole.key(key, 0))
    await _confirm(service)
    return revision


async def hold(service, key, ttl, renew, wait_s, takes):
    held = None
    with suppress(LockError, LockNotOwnedError):
        async with service.node.lock(key, ttl=ttl, timeout=wait_s, renew=renew) as lock:
            entered = service.world.now()
            await asyncio.sleep(takes)
            held = Held(entered, service.world.now(), lock.owned(), lock.token)
    return held


async def redeem(service, key):
    return await service.node.aadd(key, True, ttl="1h", confirm="region")


async def claim(service, key, how):
    if how == "if-absent":
        return await service.node.aset(key, True, if_absent=True) is not None
    return await service.node.aadd(key, True)


async def elect(service, key):
    return await service.node.aadd(key, True, ttl="1h", confirm="all")


async def incr(service, key, amount):
    await service.node.aincr(key, amount)


count = get
