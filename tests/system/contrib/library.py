"""A site for simulations, whose requests run any function under the middleware."""

import asyncio
import itertools
import time
from contextlib import contextmanager
from functools import partial

from crdtcache.contrib.middleware import CrdtCacheASGI, CrdtCacheWSGI
from crdtcache.contrib.sessions import Sessions
from crdtcache.testing import Simulation, sleep


class Library:
    """One worker. `titles` is the database, in which each book begins as a draft."""

    def __init__(self, titles, cache):
        def title(book):
            return titles.get(book, "draft")

        async def atitle(book):
            return title(book)

        def several(books):
            return {book: title(book) for book in books}

        self.cache = cache
        self.sessions = Sessions(cache)
        self.title = cache.cached(key="title:{book}", ttl="1h")(title)
        self.atitle = cache.cached(key="atitle:{book}", ttl="1h")(atitle)
        self.shelved = cache.cached(key="shelved:{book}", ttl="1h", tags=["shelf:{book}"])(title)
        self.several = cache.cached_many(key="several:{}", ttl="1h")(several)
        self.brief = cache.cached(key="brief:{book}", ttl=1, stale_ttl="1h")(title)
        self.eager = cache.cached(key="eager:{book}", ttl=1, stale_ttl="1h", soft_timeout=0, background=True)(title)

    def serve(self, view, method="GET"):
        """The result of `view(self)`, as a request."""
        (result,) = CrdtCacheWSGI(lambda *_: [view(self)], self.cache)({"REQUEST_METHOD": method}, None)
        return result

    def seconds(self, view, method="GET"):
        began = time.monotonic()
        self.serve(view, method)
        return time.monotonic() - began

    async def aseconds(self, view, method="GET"):
        async def app(scope, receive, send):
            await view(self)
            await send({"type": "http.response.start"})

        began = time.monotonic()
        scope = {"type": "http", "path": "/", "method": method}
        await CrdtCacheASGI(app, self.cache)(scope, None, lambda _: asyncio.sleep(0))
        return time.monotonic() - began

    def warm(self, book):
        """Run each function once. Until then it counts as slow, and its loads are announced."""
        for function in self.title, self.shelved, self.brief, self.eager:
            function(book)
        self.several([book])


@contextmanager
def library(hosts=2, mode="process", **options):
    """A simulation and its database. The functions of the first four hosts are known to be quick."""
    titles = {}
    with Simulation(partial(Library, titles), hosts, one_copy_per_host=mode, shared_memory=True, **options) as sim:
        for host, worker in itertools.product(sim.hosts[:4], range(options.get("workers", 1))):
            sim.call(Library.warm, f"{host} {worker}", at=host, worker=worker)
        sleep(0.1)
        yield sim, titles
