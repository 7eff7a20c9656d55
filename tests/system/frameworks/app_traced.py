"""A shop in FastAPI (`api`) and in Flask (`site`), which `tracer_run` serves under each tracer."""

import os
from typing import Annotated

if os.environ.get("SENTRY_DSN"):
    import sentry_sdk

    sentry_sdk.init(traces_sample_rate=1.0)  # its integration for cloud metadata is off unless it is named here

import flask
from fastapi import Depends, FastAPI, Header
from pydantic import BaseModel

from crdtcache import Node
from crdtcache.contrib.fastapi import lifespan
from crdtcache.contrib.middleware import CrdtCacheASGI, CrdtCacheWSGI
from crdtcache.contrib.responses import cached_response, cached_view

cache = Node(listen=None, control=False)
prices = {"tea": 100, "rum": 900}
runs = []


@cache.cached(key="price:{item}", ttl="1h")
def load_price(item):
    runs.append("price")
    return prices[item]


@cache.cached_many(key="price:{}", ttl="1h")
async def load_prices(items):
    runs.append("prices")
    return {item: prices[item] for item in items}


@cache.invalidates("price:{item}")
def raise_price(item):
    prices[item] += 1


def offer(user, price):
    runs.append("page")
    return {"user": user, "price": price}


class Offer(BaseModel):
    user: str
    price: int


def current_user(authorization: str = Header("")):
    return authorization


User = Annotated[str, Depends(current_user)]
api = FastAPI(lifespan=lifespan(cache))
api.add_middleware(CrdtCacheASGI)
api.get("/runs")(lambda: {"runs": runs})


@api.get("/plain/{item}", response_model=Offer)
@cached_response(cache, ttl="1h")
def plain_page(item: str, user: User):
    return {**offer(user, load_price(item)), "hidden": "by the model"}


@api.get("/other/{item}")
@cached_response(cache, ttl="1h")
async def async_page(item: str, user: User) -> Offer:
    return offer(user, (await load_prices([item, "rum"]))[item])


@api.get("/guarded")
@cache.cached(key="guarded", ignore=["user"], ttl="1h")  # the key lacks the user, so the route must run uncached
def guarded_route(user: User):
    return {"user": user}


@api.post("/price/{item}")
def change_price(item: str):
    raise_price(item)
    return {}


site = flask.Flask(__name__)
site.wsgi_app = CrdtCacheWSGI(site.wsgi_app)
site.add_url_rule("/runs", "runs", lambda: {"runs": runs})
site.add_url_rule("/price/<item>", "change", lambda item: raise_price(item) or {}, methods=["POST"])


@site.get("/plain/<item>")
@site.get("/other/<item>")
@cached_view(cache, ttl="1h")
def view(item):
    return offer(flask.request.headers["Authorization"], load_price(item))


@site.get("/guarded")
@cache.cached(key=lambda: flask.request.url, ttl="1h")
def guarded_view():
    return {"user": flask.request.headers["Authorization"]}


def started_site():
    cache.start()
    return site
