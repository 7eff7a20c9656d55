"""The site on FastAPI: `Sessions` and a cached function, or the same by hand on `redis.asyncio`."""

import json
import secrets
from functools import partial

from fastapi import FastAPI, Request
from fastapi.responses import PlainTextResponse

import crdtcache
from crdtcache.contrib.middleware import CrdtCacheASGI
from crdtcache.contrib.sessions import Sessions
from tests.bench.service.catalog import (
    ON_A_PAGE,
    PRODUCTS,
    REDIS_URL,
    SESSION_TTL_S,
    SHORT_TTL_S,
    TTL_S,
    count_round_trips,
    key_of,
    listed,
    load,
    popular,
    query,
    render,
    to_store,
)
from tests.bench.warming import warm


class OnNode:
    def __init__(self):
        count_round_trips()
        self.node = crdtcache.connect()
        sessions = Sessions(self.node, ttl=SESSION_TTL_S)
        self.log_in = sessions.alog_in
        self.session = sessions.aget

        @self.node.cached(key="product:{product}", ttl=TTL_S)
        async def row(product):
            return load(product)

        async def aquery(product):
            return query(product)

        async def aquery_all(products):
            return {product: query(product) for product in products}

        self.row = row
        self.queries = {ttl: self.node.cached(key="product:{product}", ttl=ttl)(aquery) for ttl in (SHORT_TTL_S, TTL_S)}
        self.batches = {
            ttl: self.node.cached_many(key="product:{}", ttl=ttl)(aquery_all) for ttl in (SHORT_TTL_S, TTL_S)
        }

    async def store(self, rows):
        warm(self.node, rows, TTL_S)

    async def invalidate(self, product):
        self.row.invalidate(product)

    async def change(self, way, product):
        (self.batches if way == "cached_many" else self.queries)[TTL_S].invalidate(product)


class OnRedis:
    def __init__(self):
        from redis.asyncio import Redis

        self.redis = Redis.from_url(REDIS_URL)
        self.queries = {ttl: partial(self.row, source=query, ttl=ttl) for ttl in (SHORT_TTL_S, TTL_S)}

    async def log_in(self, user):
        token = secrets.token_urlsafe()
        await self.redis.set(f"session:{token}", json.dumps({"user": user}), ex=SESSION_TTL_S)
        return token

    async def session(self, token):
        return json.loads(await self.redis.getex(f"session:{token}", ex=SESSION_TTL_S))

    async def row(self, product, source=load, ttl=TTL_S):
        return await self._decode_or_load(product, await self.redis.get(key_of(product)), source, ttl)

    async def rows(self, products, source=load, ttl=TTL_S):
        texts = await self.redis.mget(list(map(key_of, products)))
        return [await self._decode_or_load(*each, source, ttl) for each in zip(products, texts, strict=True)]

    async def _decode_or_load(self, product, text, source, ttl):
        if text is not None:
            return json.loads(text)
        row = source(product)
        await self.redis.set(key_of(product), json.dumps(row), ex=ttl)
        return row

    async def store(self, rows):
        pipeline = self.redis.pipeline(transaction=False)
        for key, row in rows.items():
            pipeline.set(key, json.dumps(row), ex=TTL_S)
        await pipeline.execute()

    async def invalidate(self, product):
        await self.redis.delete(key_of(product))

    async def change(self, _way, product):
        await self.invalidate(product)


shop = OnRedis() if REDIS_URL else OnNode()
app = FastAPI()
if not REDIS_URL:
    app.add_middleware(CrdtCacheASGI)


@app.get("/page")
async def page(request: Request):
    session = await shop.session(request.cookies["sessionid"])
    if "batched" in request.query_params:
        rows = await shop.rows(popular(ON_A_PAGE))
    else:
        rows = [await shop.row(product) for product in popular(ON_A_PAGE)]
    for product in popular(float(request.query_params["invalidations"])):
        await shop.invalidate(product)
    return PlainTextResponse(render(session["user"], rows))


@app.get("/chosen")
async def chosen(request: Request):
    session = await shop.session(request.cookies["sessionid"])
    products, ttl = listed(request.query_params)
    if request.query_params["way"] == "batched":
        rows = await shop.rows(products, query, ttl)
    elif request.query_params["way"] == "cached_many":
        found = await shop.batches[ttl](products)
        rows = [found[product] for product in products]
    else:
        rows = [await shop.queries[ttl](products[0])]
        rows += [await shop.queries[TTL_S](product) for product in products[1:]]
    if "changed" in request.query_params:
        await shop.change(request.query_params["way"], int(request.query_params["changed"]))
    return PlainTextResponse(render(session["user"], rows))


@app.get("/log-in")
async def log_in():
    return PlainTextResponse(await shop.log_in(secrets.token_hex(4)))


@app.get("/fill")
async def fill():
    for product in PRODUCTS:
        await shop.row(product)


@app.get("/store")
async def store(request: Request):
    await shop.store(to_store(request.query_params))


@app.get("/digest")
def digest():
    return PlainTextResponse(str(shop.node.digest()))
