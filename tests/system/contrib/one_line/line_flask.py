"""A Flask service with the one line for web apps."""

from flask import Flask

from crdtcache import Node
from crdtcache.contrib.middleware import CrdtCacheWSGI

cache = Node.from_env().start()
app = Flask(__name__)
app.wsgi_app = CrdtCacheWSGI(app.wsgi_app)


@app.put("/name/<user>/<name>")
def rename(user, name):
    cache[user] = name
    return ""


@app.get("/name/<user>")
def show(user):
    return cache.get(user, "")
