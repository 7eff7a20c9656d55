"""`cached_response` and `cached_view` among other decorators: an answer is the uncached one, or a warning comes."""

import asyncio
import functools
import inspect
from dataclasses import dataclass
from datetime import date
from http import HTTPStatus

import anyio
import flask
import httpx
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from flask_caching import Cache
from markupsafe import Markup

from crdtcache import ConfigError, Node
from crdtcache.contrib.responses import cached_response, cached_view
from tests.extras import needed
from tests.system.frameworks.test_responses import HIT, MISS, api_with, counting, flask_app, statuses


def compare(make_app, expected=(MISS, HIT), path="/"):
    """Ask the app that `make_app` builds with and without the cache. Returns the last answer."""
    plain = make_app(lambda view: view).test_client().get(path)
    web = make_app(cached_view(Node())).test_client()
    for status in expected:
        answer = web.get(path)
        assert (answer.status_code, answer.text, answer.headers.get("cache-status")) == (
            plain.status_code,
            plain.text,
            status,
        )
        assert {(name.lower(), value) for name, value in answer.headers} >= {
            (name.lower(), value) for name, value in plain.headers
        }
    return answer


def checked(route):
    """A check of permissions that is async if `route` is."""

    async def async_check(**arguments):
        return await route(**arguments)

    def check(**arguments):
        return route(**arguments)

    return functools.wraps(route)(async_check if inspect.iscoroutinefunction(route) else check)


def plain_page():
    return ["page"]


async def async_page():
    return ["page"]


@pytest.mark.parametrize("page", [plain_page, async_page])
@pytest.mark.parametrize("decorator", [cached_response, cached_view])
def test_a_def_stays_a_def_and_an_async_def_stays_one(decorator, page):
    cached = decorator(Node())(page)
    assert inspect.iscoroutinefunction(cached) == inspect.iscoroutinefunction(page)
    if decorator is cached_view:
        web = flask_app(checked(cached)).test_client()
    else:
        web = TestClient(app := FastAPI())
        app.get("/")(checked(cached))
    assert statuses(web) == [MISS, HIT]
    known = web.get("/", headers={"If-None-Match": web.get("/").headers["etag"]})
    assert (known.status_code, known.text, known.headers["cache-status"]) == (304, "", HIT)


def test_a_plain_route_needs_no_second_thread():
    app = api_with(lambda: {"day": date(2030, 1, 2)}, Node()).app

    async def ask():
        anyio.to_thread.current_default_thread_limiter().total_tokens = 1
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as web, asyncio.timeout(60):
            return await web.get("http://site.test/")

    assert asyncio.run(ask()).json() == {"day": "2030-01-02"}


@dataclass
class Member:
    name: str


@pytest.mark.parametrize(
    "result",
    [
        Markup("<b>"),
        [Member("Ada")],
        {"on": date(2030, 1, 2)},
        ("text", 200, {"X-Total": "1"}),
        ("text", 200),
        {"status": HTTPStatus.OK},
    ],
    ids=repr,
)
def test_a_decorator_above_a_view_gets_its_result_as_it_is(result):
    def make_app(cached):
        view = cached(lambda: result)
        return flask_app(functools.wraps(view)(lambda: repr(view())))

    compare(make_app)


@pytest.mark.parametrize(
    ("result", "cause"),
    [
        (("text", 404), ""),
        (("text", {"Set-Cookie": "user=ada"}), "sets a cookie"),
        (("page.html", object()), "put cached_view above"),
        ({"user": object()}, "put cached_view above"),
    ],
)
def test_a_result_that_suits_one_request_is_not_stored_below_a_decorator(result, cause, caplog):
    view = cached_view(Node())(lambda: result)
    web = flask_app(functools.wraps(view)(lambda: str(view() is result))).test_client()
    assert [(each.text, each.headers["cache-status"]) for each in (web.get("/"), web.get("/"))] == [("True", MISS)] * 2
    assert cause in caplog.text


def test_an_orm_object_is_not_stored_below_a_decorator(caplog):
    orm = needed("sqlalchemy.orm")

    class Base(orm.DeclarativeBase):
        pass

    class Note(Base):
        __tablename__ = "notes"
        id: orm.Mapped[int] = orm.mapped_column(primary_key=True)

        def __repr__(self):
            return f"Note({self.id})"

    view = cached_view(Node())(lambda: [Note(id=1)])
    assert statuses(flask_app(functools.wraps(view)(lambda: repr(view()))).test_client()) == [MISS, MISS]
    assert "put cached_view above the decorator that renders them" in caplog.text


@pytest.mark.parametrize(
    "order", ["response cached", "cached response", "cached etag response", "etag cached response"]
)
def test_flask_smorest_still_hides_fields(order, caplog):
    smorest, marshmallow = needed("flask_smorest"), needed("marshmallow")

    def make_app(cached):
        app = flask.Flask(__name__)
        app.config.update(API_TITLE="shop", API_VERSION="1", OPENAPI_VERSION="3.0.2")
        users = smorest.Blueprint("users", __name__)
        schema = marshmallow.Schema.from_dict({"name": marshmallow.fields.String()})
        decorators = {"cached": cached, "etag": users.etag, "response": users.response(200, schema)}
        view = lambda: {"name": "Ada", "password": "secret"}  # noqa: E731
        for name in reversed(order.split()):
            view = decorators[name](view)
        users.route("/")(view)
        smorest.Api(app).register_blueprint(users)
        return app

    is_refused = order.startswith("etag")
    assert compare(make_app, [None, None] if is_refused else [MISS, HIT]).json == {"name": "Ada"}
    assert ("put cached_view above its blp.etag" in caplog.text) == is_refused


@pytest.mark.parametrize("library", ["flask_restful", "flask_restx"])
@pytest.mark.parametrize("place", ["method", "below marshal_with", "method_decorators", "Api"])
@pytest.mark.parametrize(
    "result", ["<b>motto</b>", 7, ({"name": "Ada", "password": "secret"}, HTTPStatus.OK)], ids=repr
)
def test_a_resource_renders_as_without_the_cache(library, place, result):
    rest = needed(library)

    def make_app(cached):
        def get(self):
            return result

        if place == "method":
            get = cached(get)
        elif place == "below marshal_with":
            get = rest.marshal_with({"name": needed(f"{library}.fields").String})(cached(get))
        members = {"get": get, "method_decorators": [cached] if place == "method_decorators" else []}
        app = flask.Flask(__name__)
        api = rest.Api(decorators=[cached] if place == "Api" else [])
        api.add_resource(type("Motto", (rest.Resource,), members), "/motto")
        api.init_app(app)
        return app

    compare(make_app, path="/motto")


class Greeter:
    text = "hello"


def provider():
    dishka = needed("dishka")
    services = dishka.Provider(scope=dishka.Scope.REQUEST)
    services.provide(Greeter)
    return services


@pytest.mark.parametrize("is_above", [False, True])
@pytest.mark.parametrize("kind", ["async", "plain", "flask"])
def test_dishka_injects_above_and_below(kind, is_above):
    dishka = needed("dishka")
    integration = needed(f"dishka.integrations.{'flask' if kind == 'flask' else 'fastapi'}")

    def plain(greeter: dishka.FromDishka[Greeter]):
        return greeter.text

    async def awaited(greeter: dishka.FromDishka[Greeter]):
        return greeter.text

    cached = (cached_view if kind == "flask" else cached_response)(Node(), ignore=["greeter"])
    route = awaited if kind == "async" else plain
    route = integration.inject(cached(route)) if is_above else cached(integration.inject(route))
    if kind == "flask":
        integration.setup_dishka(dishka.make_container(provider()), app := flask_app(route))
        web = app.test_client()
    else:
        integration.setup_dishka(dishka.make_async_container(provider()), app := FastAPI())
        app.get("/")(route)
        web = TestClient(app)
    assert statuses(web) == [MISS, HIT]
    assert web.get("/").text.strip('"') == "hello"


@pytest.mark.parametrize("decorator", [cached_response, cached_view])
def test_a_decorator_that_hides_the_route_is_reported(decorator, caplog):
    route = decorator(Node())(counting())

    def hiding(**arguments):
        return route(**arguments)

    hiding.__signature__ = inspect.signature(route)
    if decorator is cached_view:
        web = flask_app(hiding).test_client()
    else:
        web = TestClient(app := FastAPI())
        app.get("/")(hiding)
    assert statuses(web) == [None, None]
    assert caplog.text.count("lacks functools.wraps") == 1


def test_a_cache_of_flask_caching_gives_each_app_its_pages(caplog):
    cache = Cache()
    view = cached_view(cache)(counting())
    node = Node(listen=None, control=False)

    def make_app(**config):
        cache.init_app(app := flask_app(view), config)
        return app

    def with_prefix(prefix):
        backend = {"CACHE_TYPE": "crdtcache.contrib.flask.CrdtCache", "CACHE_OPTIONS": {"node": node}}
        return make_app(**backend, CACHE_KEY_PREFIX=prefix, CACHE_DEFAULT_TIMEOUT=77)

    with node:
        shop, blog = with_prefix("shop"), with_prefix("{blog}")
        assert statuses(shop.test_client()) == statuses(blog.test_client()) == [MISS, HIT]
        assert [60 < node.ttl(key) <= 77 for key in node if "response" in key] == [True, True]
        with shop.app_context():
            cache.clear()
        assert statuses(shop.test_client(), 1) + statuses(blog.test_client(), 1) == [MISS, HIT]
    assert statuses(make_app(CACHE_TYPE="SimpleCache").test_client()) == [None, None]
    assert caplog.text.count("has the backend SimpleCache") == 1


@pytest.mark.parametrize("decorator", [cached_response, cached_view])
def test_anything_else_is_no_cache(decorator):
    with pytest.raises(ConfigError, match="needs a Node"):
        decorator(plain_page)
