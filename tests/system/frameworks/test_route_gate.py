"""`cached` never caches a route or a view, but it caches the functions that they call."""

import functools
import inspect
import itertools
import subprocess
import sys
from contextvars import ContextVar

import flask
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from flask.views import MethodView

from crdtcache import Node
from tests.extras import needed


def with_wraps(route):
    return functools.wraps(route)(lambda: route())  # noqa: PLW0108


def without_wraps(route):
    def wrapper(**arguments):
        return route(**arguments)

    wrapper.__signature__ = inspect.signature(route)
    return wrapper


def with_its_name(route):
    def wrapper():
        return route()

    wrapper.__name__ = route.__name__
    return wrapper


class AsObject:
    __name__ = "guarded"

    def __init__(self, route):
        self.route = route

    def __call__(self, *args):
        return self.route(*args)


def in_flask(route):
    app = flask.Flask(__name__)
    app.get("/")(route)
    return lambda: app.test_client().get("/").text


def in_fastapi(route):
    app = FastAPI()
    app.get("/")(route)
    return lambda: TestClient(app).get("/").json()


@pytest.mark.parametrize(
    ("serve", "decorator"),
    [
        *itertools.product([in_flask, in_fastapi], [lambda route: route, with_wraps, without_wraps, with_its_name]),
        (in_flask, AsObject),
        (in_flask, lambda route: without_wraps(with_wraps(without_wraps(route)))),
    ],
)
def test_a_route_runs_for_each_request_also_if_an_answer_is_stored(serve, decorator, caplog):
    users = iter(["a job", "ada", "bob"])

    @Node().cached(key="inbox")
    def inbox():
        return next(users)

    assert inbox() == inbox() == "a job"
    visit = serve(decorator(inbox))
    assert [visit(), visit()] == ["ada", "bob"]
    (warning,) = caplog.messages
    assert "cached_response" in warning
    assert "cached_view" in warning


def bare(route):
    return lambda: route()  # noqa: PLW0108


def test_the_name_in_its_module_shows_that_a_bare_wrapper_stands_for_a_route():
    module = {"cache": Node(), "bare": bare, "users": iter(["ada", "bob"])}
    exec("@bare\n@cache.cached(key='inbox')\ndef inbox(): return next(users)", module)
    visit = in_flask(module["inbox"])
    assert [visit(), visit()] == ["ada", "bob"]


def test_a_method_of_a_view_is_a_route_also_if_it_is_decorated_in_the_request():
    cache, users = Node(), iter("abcd")

    class Inbox(MethodView):
        @cache.cached(ignore=["self"])
        def get(self):
            return next(users)

    class Outbox(MethodView):
        def get(self):
            return next(users)

        def dispatch_request(self):
            return cache.cached(key="outbox")(self.get)()

    inbox, outbox = in_flask(Inbox.as_view("inbox")), in_flask(Outbox.as_view("outbox"))
    assert [inbox(), inbox(), outbox(), outbox()] == [*"abcd"]


@pytest.mark.parametrize("options", [{}, {"ignore": ["request"]}, {"key": "page:{request.path}"}])
def test_a_view_of_django_runs_for_each_request(options, caplog):
    kind = needed("django.http").HttpRequest
    user = ContextVar("user")
    inbox = Node().cached(**options)(lambda request: user.get())
    for name in "ada", "bob":
        user.set(name)
        assert inbox(object.__new__(kind)) == name
    assert "cached_view (Flask, Django)" in caplog.text


@pytest.mark.parametrize("serve", [in_flask, in_fastapi])
def test_a_function_that_a_route_or_its_decorator_calls_is_cached(serve, caplog):
    cache = Node()

    @cache.cached(key="price")
    def price():
        return "7"

    def requires(check):
        return lambda route: functools.wraps(route)(lambda *args: check() and route(*args))

    @requires(price)
    def shop():
        return f"{price()} euros"

    visit = serve(shop)
    assert [visit(), visit()] == ["7 euros"] * 2
    assert price.cache_info().hits == 3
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
