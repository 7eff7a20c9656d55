"""A FastAPI service whose cart loses updates."""

import asyncio

from fastapi import FastAPI

from crdtcache import Node
from crdtcache.contrib.fastapi import Cache, lifespan

app = FastAPI(lifespan=lifespan(Node.from_env()))


@app.post("/cart/{item}")
async def add(item: int, cache: Cache):
    cart = await cache.afetch("cart", [])
    await asyncio.sleep(0.01)
    await cache.aset("cart", [*cart, item])


@app.get("/cart")
def show(cache: Cache):
    return cache.fetch("cart", [])
