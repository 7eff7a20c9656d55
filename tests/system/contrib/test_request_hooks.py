"""Each framework opens one scope for a request, in a program that has only a `Node`. Each case needs a process."""

import pytest

from tests.extras import needed
from tests.system.contrib.support import script

CACHE = """
from contextvars import Context
from crdtcache import Node
from crdtcache.process import request_scope

cache, scopes = Node(listen=None), []

def fill():
    scopes.append(request_scope.current())
    cache.get("role")
    Context().run(cache.delete, "role")
    cache.set("role", "revoked meanwhile")
    return ""
"""
FLASK = """
import flask

app = flask.Flask("site")
app.get("/")(lambda: fill())
get = app.test_client().get
"""
STARLETTE = """
import asyncio
import httpx
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.responses import Response

async def before_routing(*request):
    await Response(fill())(*request)

app = Starlette(middleware=[Middleware(lambda app: before_routing)])
client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://site")
get = lambda path: asyncio.run(client.get(path))
"""
DJANGO = """
import asyncio
import django
from django import conf, http, test, urls

urlpatterns = [urls.path("", lambda request: http.HttpResponse(fill()))]
conf.settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"])
django.setup()
get = test.Client().get
"""
SITES = {
    "flask": FLASK,
    "starlette": STARLETTE,
    "django": DJANGO,
    "django under ASGI": DJANGO + "get = lambda path: asyncio.run(test.AsyncClient().get(path))\n",
}
CHECK = """
assert get("/").status_code == get("/").status_code == 200
assert "role" not in cache
assert [scope.is_over for scope in set(scopes)] == [True, True]
"""


@pytest.mark.parametrize("is_cache_first", [False, True])
@pytest.mark.parametrize("site", SITES)
def test_a_set_after_a_miss_loses_to_a_delete(site, is_cache_first):
    needed(site.split()[0])
    script((CACHE + SITES[site] if is_cache_first else SITES[site] + CACHE) + CHECK)
