"""The site of `app_moving` in Flask."""

import os
import secrets
from pathlib import Path

from flask import Flask, request
from flask_caching import Cache

redis = {"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": os.environ["REDIS_URL"]}
ours = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": {"WAIT": 20}}
bridge = {**redis, **ours, "CACHE_TYPE": "crdtcache.contrib.bridge.flask.Bridge", "CACHE_BRIDGE_COMPARE": 1}

app = Flask(__name__)
cache = Cache(app, config=[redis, bridge, {**bridge, "CACHE_BRIDGE_READ": "crdtcache"}, ours][int(os.environ["STEP"])])


def wsgi():
    cache.get("start")
    return app


@app.get("/log_in")
def log_in():
    key = secrets.token_hex()
    cache.set(f"session:{key}", {"user": request.args["user"]})
    return {"key": key}


@app.get("/log_out")
def log_out():
    cache.delete(f"session:{request.args['key']}")
    return {}


@app.get("/me")
def me():
    return cache.get(f"session:{request.args['key']}") or {"user": None}


@cache.memoize()
def text_of(name):
    return Path(os.environ["PAGES"], name).read_text()


@app.get("/page")
def page():
    name = request.args["name"]
    if "text" in request.args:
        Path(os.environ["PAGES"], name).write_text(request.args["text"])
        cache.delete_memoized(text_of, name)
    return {"text": text_of(name)}
