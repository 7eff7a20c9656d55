"""A library that has renamed a private part makes the cache miss or raise, and never gives a wrong result.

Each program runs with a copy of its library in which that part has another name.
"""

import importlib.metadata
import importlib.util
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.extras import needed


def without(part, package, program, folder, new_name="_another_name"):
    """The output and the log of `program`."""
    needed(package)
    copy = shutil.copytree(Path(importlib.util.find_spec(package).origin).parent, folder / package)
    renamed = 0
    for file in copy.rglob("*.py"):
        text, count = re.subn(rf"\b{part}\b", new_name, file.read_text(encoding="utf-8"))
        if count:
            file.write_text(text, encoding="utf-8")
        renamed += count
    if not renamed:
        pytest.skip(f"this version of {package} has no {part}")
    path = os.pathsep.join(filter(None, [str(folder), os.environ.get("PYTHONPATH")]))
    command = [sys.executable, "-c", program]
    variables = {**os.environ, "PYTHONPATH": path}
    done = subprocess.run(command, check=False, env=variables, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip(), done.stderr


def warns_once(log, library, part):
    return log.count(f"{library} {importlib.metadata.version(library)} lacks its private part {part},") == 1


FLASK = """
import flask, itertools, logging
from crdtcache import Node
from crdtcache.contrib.responses import cached_view

logging.basicConfig()
app, cache, numbers, effects = flask.Flask("shop"), Node(), itertools.count(1), []
app.secret_key = "secret"

def ask(path):
    with app.test_client().get(path) as answer:
        return answer.text
"""

TOKENS = """
@app.get("/page")
@cached_view(cache)
def page():
    return str(flask.session.setdefault("token", next(numbers)))

@app.get("/cached")
@cache.cached(key="form")
def cached():
    return str(flask.session.setdefault("token", next(numbers)))

print(*map(ask, ["/page", "/page", "/cached", "/cached"]))
"""

AFTER_THIS_REQUEST = """
@app.get("/")
@cached_view(cache)
def page():
    flask.after_this_request(lambda response: effects.append("ran") or response)
    return "text"

ask("/"), ask("/")
print(*effects)
"""

ON_CLOSE = """
@app.get("/")
@cached_view(cache)
def page():
    response = flask.Response("text")
    response.call_on_close(lambda: effects.append("ran"))
    return response

ask("/"), ask("/")
print(*effects)
"""

ETAG = """
import flask_smorest
app.config.update(API_TITLE="shop", API_VERSION="1", OPENAPI_VERSION="3.0.2")
blp = flask_smorest.Blueprint("items", "items")

@blp.route("/")
@blp.etag
@cached_view(cache)
def page():
    blp.set_etag("version")
    return flask.Response(str(next(numbers)))

flask_smorest.Api(app).register_blueprint(blp)
print(ask("/"), ask("/"))
"""

INJECT = """
import dishka
from dishka.integrations.flask import inject, setup_dishka

@app.get("/")
@inject
@cache.cached(key="form", ignore=["number"])
def page(number: dishka.FromDishka[int]):
    return str(flask.session.setdefault("token", next(numbers)))

provider = dishka.Provider(scope=dishka.Scope.APP)
provider.provide(lambda: 7, provides=int)
setup_dishka(dishka.make_container(provider), app)
print(*(app.test_client().get("/").status_code for _ in range(2)))
"""

ROUTER = """
import fastapi, logging
from fastapi.testclient import TestClient
from crdtcache import ConfigError, Node
from crdtcache.contrib.middleware import CrdtCacheASGI
from crdtcache.contrib.responses import cached_response

logging.basicConfig()
app, router = fastapi.FastAPI(), fastapi.APIRouter()
router.get("/cached")(cached_response(Node())(lambda: "text"))
router.get("/plain")(lambda: "text")
app.include_router(router, default_response_class=fastapi.responses.PlainTextResponse)
app.add_middleware(CrdtCacheASGI)
print(TestClient(app).get("/plain").text)
try:
    TestClient(app).get("/cached")
except ConfigError:
    print("refused")
"""

MODELS = """
import logging, pydantic, typing
from crdtcache import EncodeError, Node, register

logging.basicConfig()

class Page(pydantic.BaseModel, typing.Generic[(T := typing.TypeVar("T"))]):
    item: T

try:
    register(Page[int])
except EncodeError:
    print("refused")
"""

SIGTERM = """
import asyncio, logging, signal, uvicorn
from crdtcache.process.exit_hooks import at_exit

logging.basicConfig()
server = uvicorn.Server(uvicorn.Config(None, log_config=None))
server.servers, server.force_exit = [], True
at_exit(lambda: print("closed", flush=True))
server.handle_exit(signal.SIGTERM, None)
asyncio.run(server.shutdown())
print("stopped", flush=True)
"""

CASES = [
    ("werkzeug", "werkzeug", "_on_close", FLASK + ON_CLOSE, "ran ran"),
    ("flask-smorest", "flask_smorest", "_apidoc", FLASK + ETAG, "1 2"),
    ("pydantic", "pydantic", "__pydantic_generic_metadata__", MODELS, "refused"),
    ("uvicorn", "uvicorn", "_captured_signals", SIGTERM, "closed\nstopped"),
]


@pytest.mark.parametrize(("library", "package", "part", "program", "right"), CASES, ids=[case[2] for case in CASES])
def test_the_cache_warns_once_and_takes_the_safe_way(tmp_path, library, package, part, program, right):
    output, log = without(part, package, program, tmp_path)
    assert output.startswith(right)
    assert warns_once(log, library, part), log


@pytest.mark.parametrize(("part", "program"), [("_session", TOKENS), ("_after_request_functions", AFTER_THIS_REQUEST)])
def test_a_cached_view_of_flask_raises(tmp_path, part, program):
    assert f"KeyError: '{part}'" in without(part, "flask", FLASK + program, tmp_path)[1]


@pytest.mark.parametrize("part", ["iter_route_contexts", "original_route"])
def test_a_cached_route_of_fastapi_raises(tmp_path, part):
    assert without(part, "fastapi", ROUTER, tmp_path)[0] == "text\nrefused"


def test_a_cached_view_below_inject_raises(tmp_path):
    output, log = without("__dishka_orig_func__", "dishka", FLASK + INJECT, tmp_path)
    assert output == "500 500"
    assert "no attribute '__dishka_orig_func__'" in log


CACHED_HASH = """
import attr
from crdtcache import Node, register

Point = register(attr.make_class("Point", ["x"], frozen=True, cache_hash=True))
cache, point = Node(), Point("a")
hash(point)
cache["point"] = point
print(vars(cache["point"]))
"""


def test_the_hash_that_attrs_caches_is_not_stored_under_any_name(tmp_path):
    output, _ = without("_attrs_cached_hash", "attr", CACHED_HASH, tmp_path)
    assert output == "{'x': 'a', '_another_name': None}"
