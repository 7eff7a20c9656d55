"""The endpoints."""

from typing import Annotated

import sentry_sdk
from fastapi import Depends, FastAPI
from prometheus_client import REGISTRY, Counter
from sqlmodel import Session

from api_of_prices.tables import Currency, Item, Price, get_session
from crdtcache import Node
from crdtcache.contrib.fastapi import lifespan
from crdtcache.contrib.prometheus import NodeCollector
from crdtcache.contrib.sqlalchemy import follow_sessions

sentry_sdk.init(dsn="", auto_enabling_integrations=False)
follow_sessions()
cache = Node.from_env()
app = FastAPI(lifespan=lifespan(cache))
changes = Counter("changes", "Changes of prices")
REGISTRY.register(NodeCollector(cache))
Database = Annotated[Session, Depends(get_session)]
remembered = {}  # no other process can invalidate it


@cache.cached(ttl="1h", key="price:{item}", ignore=["session"])
def load(item: int, session: Session) -> Item:
    return session.get(Item, item)


@app.get("/prices/{item}")
def show(item: int, session: Database) -> Item:
    return load(item, session)


@app.get("/careless/{item}")
def show_carelessly(item: int, session: Database) -> Price:
    return Price(price=remembered.setdefault(item, load(item, session).price))


@app.put("/prices/{item}")
@app.put("/careless/{item}")
def change(item: int, new: Price, session: Database):
    row = session.get(Item, item)
    assert row.currency is Currency.EURO
    row.price = new.price
    session.commit()
    changes.inc()
    remembered.pop(item, None)
    cache.delete(f"price:{item}")
    cache.wait_replicated()
