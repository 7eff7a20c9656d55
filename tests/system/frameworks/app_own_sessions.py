"""A Flask site that keeps sessions under keys of its own, and stores an anonymous one after each miss."""

from flask import Flask, request
from flask_caching import Cache

app = Flask(__name__)
cache = Cache(app, config={"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache"})


@app.get("/log-in")
def log_in():
    cache.set(request.args["cookie"], {"user": request.args["cookie"]}, 0)
    return {"ok": cache.cache.node.wait_replicated(timeout=10).ok}


@app.get("/page")
def page():
    session = cache.get(request.args["cookie"])
    if session is None:
        cache.set(request.args["cookie"], session := {"user": None}, 0)
    return session
