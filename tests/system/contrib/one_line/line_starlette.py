"""A Starlette service with the one line for web apps."""

from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import Route

from crdtcache import Node
from crdtcache.contrib.middleware import CrdtCacheASGI

cache = Node.from_env().start()


async def rename(request):
    cache[request.path_params["user"]] = request.path_params["name"]
    return PlainTextResponse("")


async def show(request):
    return PlainTextResponse(cache.get(request.path_params["user"], ""))


app = Starlette(routes=[Route("/name/{user}/{name}", rename, methods=["PUT"]), Route("/name/{user}", show)])
app.add_middleware(CrdtCacheASGI)
