"""Requests to FastAPI whose cached functions use an async session in three ways. Arguments: FOLDER REQUESTS."""

import asyncio
import contextvars
import json
import sys
from collections import Counter
from typing import Annotated

import httpx
from fastapi import Depends, FastAPI
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from crdtcache import Node
from crdtcache.testing import FakeClock
from tests.waiting import aeventually

engine = create_async_engine(f"postgresql+asyncpg://postgres@/postgres?host={sys.argv[1]}")
clock, app, report, current = FakeClock(), FastAPI(), Counter(), contextvars.ContextVar("session")
cache = Node(clock=clock)
OPTIONS = {"ttl": 1, "stale_ttl": 60, "refresh_ahead": 0.5}


async def query(session, item, way):
    place = "background" if asyncio.current_task().get_name() == "crdtcache renewal" else "caller"
    report[f"{way} in {place}"] += 1
    return await session.scalar(text("select 10 * cast(:item as int) from pg_sleep(0.002)"), {"item": item})


class Items:
    def __init__(self, session):
        self.session = session

    @cache.cached(ignore=["self"], **OPTIONS)
    async def price(self, item):
        return await query(self.session, item, "attribute")


@cache.cached(**OPTIONS)
async def price_by_variable(item):
    return await query(current.get(), item, "variable")


@cache.cached(background=True, **OPTIONS)
async def price_by_engine(item):
    async with AsyncSession(engine) as session:
        return await query(session, item, "engine")


async def new_session():
    async with AsyncSession(engine) as session:
        yield session


@app.get("/{way}/{item}")
async def price(way: int, item: int, session: Annotated[AsyncSession, Depends(new_session)]):
    current.set(session if way == 0 else None)
    return await [price_by_variable, Items(session).price, price_by_engine][way](item)


async def visit(client, numbers):
    for number in numbers:
        clock.tick(0.02)
        response = await asyncio.create_task(client.get(f"/{number % 3}/{number % 5}"))
        report["right"] += response.json() == 10 * (number % 5)


async def main():
    numbers = iter(range(int(sys.argv[2])))
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost") as client:
        await asyncio.gather(*[visit(client, numbers) for _ in range(8)])
    await aeventually(cache._flights.background.is_idle)
    print(json.dumps({**report, "open": engine.pool.checkedout(), "failed": cache.stats()["failed_renewals"]}))
    await engine.dispose()


asyncio.run(main())
