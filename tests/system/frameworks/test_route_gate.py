"""`cached` on a route: which requests use the cache, by the parameters and methods that the route declares."""

import functools
import itertools
import subprocess
import sys
from typing import Annotated

import flask
import pytest
from fastapi import APIRouter, Body, Cookie, Depends, FastAPI, Header, Query, Request
from fastapi.responses import JSONResponse
from fastapi.security import APIKeyHeader
from fastapi.testclient import TestClient
from flask.views import MethodView
from starlette.applications import Starlette
from starlette.routing import Route

from crdtcache import Node
from crdtcache.contrib.fastapi import Cache, lifespan
from tests.extras import needed


def by_header(x_user: Annotated[str, Header()]):
    return x_user


def by_query(user: str):
    return user


def by_request(request: Request):
    return request.headers["x-user"]


def nested(user: Annotated[str, Depends(by_header)]):
    return user


def overridden(): ...


def database():
    yield object()


SOURCES = {
    "plain": str,
    "query": Annotated[str, Query()],
    "header": Annotated[str, Header(alias="X-User")],
    "cookie": Annotated[str, Cookie()],
    "body": Annotated[str, Body()],
    "dependency": Annotated[str, Depends(by_header)],
    "query-dependency": Annotated[str, Depends(by_query)],
    "nested": Annotated[str, Depends(nested)],
    "request": Annotated[str, Depends(by_request)],
    "security": Annotated[str, Depends(APIKeyHeader(name="x-user"))],
    "override": Annotated[str, Depends(overridden)],
}
USERS = ["ada", "bob", "ada"]


def answers(route, *, with_cookie=True):
    """What `USERS` get from `route`. Each one is named in all parts of the request."""
    router = APIRouter()
    router.get("/me")(route)
    app = FastAPI()
    app.include_router(router, prefix="/{team}")
    app.dependency_overrides[overridden] = by_header
    found = []
    with TestClient(app) as web:
        for user in USERS:
            headers = {"X-User": user}
            if with_cookie:
                headers["Cookie"] = f"user={user}"
            found.append(web.request("GET", f"/{user}/me?user={user}", headers=headers, json=user).json())
    return found


def behind_a_decorator(function):
    @functools.wraps(function)
    def wrapper(**arguments):
        return function(**arguments)

    return wrapper


@pytest.mark.parametrize("source", SOURCES)
def test_a_parameter_outside_the_key_keeps_a_route_from_the_cache(source, caplog):
    cache = Node()
    cache["me"] = "what an older release has stored"

    @behind_a_decorator
    @cache.cached(key="me")
    def me(user: SOURCES[source]):
        return user

    assert answers(me) == USERS
    (warning,) = caplog.messages
    assert "its key lacks user" in warning
    assert "ignore=['user']" in warning


@pytest.mark.parametrize(
    ("source", "key", "hits"),
    [
        ("nested", "me:{request.url}", 0),
        ("nested", lambda request, **_: str(request.url), 0),
        ("nested", lambda user, **_: user, 1),
        ("nested", "me:{request.url.path}:{user}", 1),
        ("nested", "me:{request.headers[X-User]}", 1),
        ("nested", "me:{request.headers[host]}", 0),
        ("cookie", "me:{request.cookies[user]}", 1),
        ("plain", "me:{request.url}", 1),
        ("plain", "me:{request.url.path}", 0),
        ("query-dependency", "me:{request.url}", 1),
    ],
)
def test_what_a_key_covers(source, key, hits, caplog):
    @Node().cached(key=key)
    async def me(request: Request, user: SOURCES[source], session: Annotated[object, Depends(database)]):
        return user

    assert answers(me, with_cookie=source == "cookie") == USERS
    assert me.cache_info().hits == hits
    assert len(caplog.messages) == 1 - hits


@pytest.mark.parametrize(("key", "hits"), [("team:{request.url.path}", 1), ("team:{request.url.query}", 0)])
def test_the_prefix_of_a_router_belongs_to_the_path(key, hits):
    @Node().cached(key=key)
    def show(request: Request, team: str):
        return team

    assert answers(show, with_cookie=False) == USERS
    assert show.cache_info().hits == hits


def test_a_key_function_that_does_not_name_the_user_gets_a_warning(caplog):
    @Node().cached(key=lambda request, **_: f"me:{request.url}")
    def me(request: Request, user: SOURCES["nested"]):
        return user

    answers(me)
    (warning,) = caplog.messages
    assert "does not name user" in warning


def test_a_parameter_is_covered_by_those_that_it_is_made_of():
    @Node().cached(key="me:{user}:{name}")
    def me(
        user: str,
        name: Annotated[str, Depends(by_header)],
        first: Annotated[str, Depends(by_query)],
        second: Annotated[str, Depends(nested)],
    ):
        return user

    assert answers(me) == USERS
    assert me.cache_info().hits == 1


def test_an_ignored_user_and_the_node_need_no_place_in_the_key():
    cache = Node(listen=None, control=False)
    app = FastAPI(lifespan=lifespan(cache))

    @app.get("/")
    @cache.cached(key="news", ignore=["user"])
    def news(user: Annotated[str, Depends(nested)], node: Cache):
        return "news"

    with TestClient(app) as web:
        assert [web.get("/", headers={"X-User": user}).json() for user in USERS] == ["news"] * 3
        assert news.cache_info().hits == 2


@pytest.mark.parametrize(
    ("options", "expected", "hits"),
    [
        ({"key": "me:{request.url}"}, USERS, 0),
        ({"key": lambda request: str(request.url)}, USERS, 0),
        ({"key": "me:{request.state.user}"}, USERS, 1),
        ({"key": "me:{request.headers[x-user]}"}, USERS, 1),
        ({"key": lambda request: request.state.user}, USERS, 1),
        ({"key": "me:{request.url}", "ignore": ["request"]}, ["ada"] * 3, 2),
    ],
)
def test_a_url_does_not_cover_the_state_of_a_request(options, expected, hits, caplog):
    def log_in(request: Request):
        request.state.user = request.headers["x-user"]

    app = FastAPI(dependencies=[Depends(log_in)])

    @app.get("/")
    @Node().cached(**options)
    def me(request: Request):
        return request.state.user

    assert [TestClient(app).get("/", headers={"X-User": user}).json() for user in USERS] == expected
    assert me.cache_info().hits == hits
    assert caplog.text.count("its key lacks the user") == (hits == 0)


@pytest.mark.parametrize("path", ["/of-starlette", "/with-database"])
def test_nor_does_it_in_starlette_or_beside_an_ignored_dependency(path):
    app = FastAPI()

    @app.middleware("http")
    async def log_in(request, call_next):
        request.state.user = request.headers["x-user"]
        return await call_next(request)

    @Node().cached(key="{request.url}")
    def of_starlette(request):
        return JSONResponse(request.state.user)

    def database_of(request: Request): ...

    @Node().cached(key="{request.url}", ignore=["db"])
    def with_database(request: Request, db: Annotated[None, Depends(database_of)]):
        return request.state.user

    app.add_route("/of-starlette", of_starlette)
    app.add_api_route("/with-database", with_database)
    assert [TestClient(app).get(path, headers={"X-User": user}).json() for user in USERS] == USERS


def test_a_route_that_ignores_its_credentials_is_shared_by_its_url():
    app = FastAPI()

    @app.get("/")
    @Node().cached(key="{request.url}", ignore=["authorization"])
    def news(request: Request, authorization: Annotated[str, Header()]):
        return "news"

    assert [TestClient(app).get("/", headers={"Authorization": user}).json() for user in USERS] == ["news"] * 3
    assert news.cache_info().hits == 2


@pytest.mark.parametrize("header", ["Cookie", "Authorization"])
def test_a_route_with_its_url_as_key_serves_only_strangers(header, caplog):
    app = FastAPI()
    users = []

    @app.get("/")
    @Node().cached(key="inbox:{request.url}")
    def inbox(request: Request, page: int = 1):
        return users[-1]

    for user in "ada", "", "bob", "":
        users.append(user)
        assert TestClient(app).get("/", headers={header: user} if user else {}).json() == user
    assert inbox.cache_info().hits == 1
    (warning,) = caplog.messages
    assert "ignore=['request']" in warning


def client_of(framework, cache, runs, *groups):
    """An app with a cached function for each group of methods. All have one path and key, and count their runs."""

    def route():
        return JSONResponse(next(runs))

    cached = cache.cached(key="page")
    if framework == "starlette":
        routes = [Route("/", cached(lambda request: route()), methods=methods) for methods in groups]
        return functools.partial(TestClient(Starlette(routes=routes)).request, url="/")
    if framework == "fastapi":
        app = FastAPI()
        for methods in groups:
            app.api_route("/", methods=methods)(cached(route))
        return functools.partial(TestClient(app).request, url="/")
    app = flask.Flask(__name__)
    for methods in groups:
        view = cached(lambda self=None: str(next(runs)))
        if framework == "class":
            view = type("Page", (MethodView,), {name.lower(): view for name in {*methods} - {"HEAD"}}).as_view("page")
        app.add_url_rule("/", methods[0], behind_a_decorator(view), methods=methods)
    return app.test_client().open


FRAMEWORKS = ["fastapi", "starlette", "flask", "class"]


@pytest.mark.parametrize("framework", FRAMEWORKS)
@pytest.mark.parametrize("groups", [[["GET", "HEAD", "POST"]], [["GET", "HEAD"], ["POST"]]], ids=["one", "two"])
def test_a_result_serves_only_its_method_and_get_serves_head(framework, groups):
    cache = Node()
    runs = itertools.count(1)
    ask = client_of(framework, cache, runs, *groups)
    methods = ["POST", "HEAD", "GET", "HEAD", "POST", "POST", "GET"]
    assert [ask(method=method).text for method in methods] == ["1", "", "3", "", "4", "5", "3"]
    new_worker = client_of(framework, cache, runs, *groups)
    assert [new_worker(method=method).text for method in ("POST", "GET")] == ["6", "3"]


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_route_for_post_alone_keeps_its_key(framework):
    cache = Node()
    ask = client_of(framework, cache, itertools.count(1), ["POST"])
    assert [ask(method="POST").text for _ in range(2)] == ["1", "1"]
    del cache["page"]
    assert ask(method="POST").text == "2"


@pytest.mark.parametrize("header", ["Cookie", "Authorization"])
@pytest.mark.parametrize("options", [{}, {"version": 2}, {"regional": True}], ids=str)
def test_a_flask_view_with_its_url_as_key_serves_only_strangers(header, options, caplog):
    app = flask.Flask(__name__)

    @app.get("/")
    @Node(region="eu").cached(key=lambda **_: flask.request.url, **options)
    def inbox():
        return flask.request.headers.get(header, "")

    web = app.test_client(use_cookies=False)
    users = ["ada", "", "bob", ""]
    assert [web.get("/", headers={header: user} if user else {}).text for user in users] == users
    assert inbox.cache_info().hits == 1
    (warning,) = caplog.messages
    assert "cached_view" in warning


def test_a_function_that_a_view_calls_is_no_route(caplog):
    app = flask.Flask(__name__)
    price = Node().cached(key="price")(lambda: "7")
    app.route("/", methods=["GET", "POST"])(lambda: f"{price()} euros")
    assert [app.test_client().open(method=method).text for method in ("HEAD", "POST")] == ["", "7 euros"]
    assert price.cache_info().hits == 1
    assert not caplog.messages


UNDER_A_TRACER = """
import wrapt
from fastapi import FastAPI
from fastapi.testclient import TestClient

@wrapt.patch_function_wrapper("fastapi.routing", "APIRoute.handle")
def trace(handle, route, args, kwargs):
    print(args[0]["method"], route.path)
    return handle(*args, **kwargs)

from crdtcache import Node

app = FastAPI()
app.get("/plain")(lambda: 1)
app.get("/cached")(Node().cached(key="page")(lambda: 2))
for path in "/plain", "/cached":
    print(TestClient(app).get(path).text)
"""


def test_routes_answer_under_a_tracer_that_has_wrapped_them_first():
    """Datadog wraps `handle` with wrapt, whose wrapper learns its route only if it is called as a bound method."""
    needed("wrapt")
    done = subprocess.run([sys.executable, "-c", UNDER_A_TRACER], capture_output=True, text=True, check=False)
    assert done.stdout.splitlines() == ["GET /plain", "1", "GET /cached", "2"], done.stderr
