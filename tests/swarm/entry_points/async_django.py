"""Handlers that await the async versions of the calls of Django's cache."""

from functools import partial

from django.core.cache import cache

WRITES = READS = ("one", "many")
LOADERS = ("get_or_set",)
_BLOCKING_S = 0.2  # Django takes no async default, so a query blocks the other requests of its event loop


async def put(service, key, value, ttl, how):
    if how == "many":
        await cache.aset_many({"other": 0, key: value}, ttl)
    else:
        await cache.aset(key, value, ttl)


async def get(service, key, how="one"):
    if how == "many":
        return (await cache.aget_many(["other", key])).get(key)
    return await cache.aget(key)


async def touch(service, key, ttl):
    return await cache.atouch(key, ttl)


async def delete(service, key, how):
    if how == "many":
        await cache.adelete_many(["other", key])
    else:
        await cache.adelete(key)


async def load(service, key, loader, takes):
    return await cache.aget_or_set(key, partial(service.query, key, min(takes, _BLOCKING_S)))


async def change(service, key, loader):
    revision = service.world.update(key)
    await cache.adelete(key)
    return revision


async def redeem(service, key):
    return await cache.aadd(key, "used")
