"""Prints a cached price during and after an unfinished stream of aiosqlite, whose snapshot has the old price."""

import asyncio
import sys

import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

from crdtcache import Node
from crdtcache.contrib.sqlalchemy import invalidate_on_commit

metadata = sa.MetaData()
table = sa.Table("prices", metadata, sa.Column("id", sa.Integer, primary_key=True), sa.Column("price", sa.Integer))


async def main(cache, path):
    engine = create_async_engine(f"sqlite+aiosqlite:///{path}")
    async with engine.begin() as writer:
        await writer.exec_driver_sql("PRAGMA journal_mode=WAL")
        await writer.run_sync(metadata.create_all)
        await writer.execute(table.insert(), [{"id": number, "price": 5} for number in range(500)])
    async with engine.connect() as reader:

        @cache.cached(ttl=60)
        async def price():
            return await reader.scalar(sa.select(table.c.price).where(table.c.id == 1))

        async with reader.stream(sa.select(table)) as rows:
            await rows.fetchone()
            async with engine.begin() as writer:
                await writer.execute(table.update().values(price=7))
            print(await price())
        await reader.rollback()
        print(await price())
    await engine.dispose()


if __name__ == "__main__":
    with Node(control=False) as node:
        invalidate_on_commit(node, metadata)
        asyncio.run(main(node, sys.argv[1]))
