"""A FastAPI service with the one line for web apps."""

from fastapi import FastAPI
from fastapi.responses import PlainTextResponse

from crdtcache import Node
from crdtcache.contrib.middleware import CrdtCacheASGI

cache = Node.from_env().start()
app = FastAPI()
app.add_middleware(CrdtCacheASGI)


@app.put("/name/{user}/{name}")
def rename(user: str, name: str):
    cache[user] = name


@app.get("/name/{user}", response_class=PlainTextResponse)
async def show(user: str):
    return cache.get(user, "")
