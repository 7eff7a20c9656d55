"""One host of the site: FastAPI with async SQLAlchemy. Its arguments are its name, its port and that of PostgreSQL."""

import socket
import sys
from typing import Annotated

import uvicorn
from fastapi import Depends, FastAPI, HTTPException
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine

import crdtcache
from crdtcache.contrib.middleware import CrdtCacheASGI
from crdtcache.contrib.responses import cached_response

OPTIONS = {"ttl": "5s", "stale_ttl": "1h", "soft_timeout": "100ms"}
TIMEOUT_S = 2

host, port, database_port = sys.argv[1:]
socket.gethostname = lambda: host  # all four run on one machine, and must not share their turn to probe
engine = create_async_engine(
    f"postgresql+asyncpg://shop@127.0.0.1:{database_port}/postgres",
    connect_args={"timeout": TIMEOUT_S, "command_timeout": TIMEOUT_S},
    pool_timeout=TIMEOUT_S,
)
sessions = async_sessionmaker(engine)
cache = crdtcache.connect()
app = FastAPI()
app.add_middleware(CrdtCacheASGI)


async def database():
    async with sessions() as session:
        yield session


Session = Annotated[AsyncSession, Depends(database)]


async def query(session: AsyncSession, item: int) -> int:
    return await session.scalar(text("select edition from items where id = :item"), {"item": item})


@cache.cached(key="row:{item}", ignore=["session"], **OPTIONS)
async def row(session: AsyncSession, item: int) -> int:
    return await query(session, item)


@cache.cached(key="may-read:{user}", ignore=["session"], **OPTIONS)
async def may_read(session: AsyncSession, user: int) -> bool:
    return await query(session, user) is not None


async def reader(item: int, session: Session) -> None:
    if not await may_read(session, item % 3):
        raise HTTPException(403)


@app.get("/row/{item}")
async def show_row(item: int, session: Session) -> int:
    return await row(session, item)


@app.get("/page-of-a-row/{item}")
@cached_response(cache, **OPTIONS)
async def page_of_a_row(item: int, session: Session) -> int:
    return await row(session, item)


@app.get("/page-for-readers/{item}", dependencies=[Depends(reader)])
@cached_response(cache, **OPTIONS)
async def page_for_readers(item: int, session: Session) -> int:
    return await query(session, item)


uvicorn.run(app, port=int(port), log_level="error", timeout_keep_alive=600)
