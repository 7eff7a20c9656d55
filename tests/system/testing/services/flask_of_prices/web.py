"""The views, and the factory of the app."""

from flask import Blueprint, Flask, request
from flask_caching import Cache

from flask_of_prices.tables import Item, Session

cache = Cache()
views = Blueprint("prices", __name__)
remembered = {}  # no other process can invalidate it


def query(item):
    with Session() as session:
        return {"price": session.get(Item, item).price}


@views.get("/prices/<int:item>")
def show(item):
    return cache.cache.node.get_or_set(f"flask_cache_:price:{item}", lambda: query(item))


@views.get("/careless/<int:item>")
def show_carelessly(item):
    return remembered.setdefault(item, show(item))


@views.put("/prices/<int:item>")
@views.put("/careless/<int:item>")
def change(item):
    with Session.begin() as session:
        session.get(Item, item).price = request.json["price"]
    remembered.pop(item, None)
    cache.delete(f"price:{item}")
    return {}


def create_app():
    app = Flask(__name__)
    cache.init_app(app, {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache"})
    app.register_blueprint(views)
    cache.cache.node.start().wait_ready()
    return app
