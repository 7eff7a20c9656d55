"""A page is not shared across what a hook has read, across certificates, or with a nonce."""

import contextvars
from typing import Annotated

import flask
import pytest
from fastapi import Cookie, Depends, FastAPI, Request
from fastapi.middleware.cors import CORSMiddleware
from fastapi.responses import HTMLResponse
from fastapi.testclient import TestClient

from crdtcache import Node
from crdtcache.contrib.responses import cached_response, cached_view
from tests.system.frameworks.test_responses import HIT, MISS, flask_app
from tests.system.frameworks.test_responses_inputs import APART, SHARED, visits

found = contextvars.ContextVar("found")


def site_after(hook, view):
    app = flask_app(cached_view(Node())(view))
    app.before_request(lambda: hook(flask.request) and None)
    return app.test_client(use_cookies=False)


def api_after(hook, view, *, as_middleware):
    async def dependency(request: Request):
        hook(request)

    async def middleware(request, call_next):
        hook(request)
        return await call_next(request)

    async def route(request: Request):
        return view(request)

    app = FastAPI(dependencies=[] if as_middleware else [Depends(dependency)])
    app.add_middleware(CORSMiddleware)
    if as_middleware:
        app.middleware("http")(middleware)
    app.get("/")(cached_response(Node())(route))
    return app


def test_the_address_that_a_hook_of_flask_has_read_counts():
    web = site_after(lambda request: found.set(request.remote_addr), lambda: found.get())  # noqa: PLW0108
    answers = [web.get("/", environ_base={"REMOTE_ADDR": each}) for each in "abab"]
    assert [each.text for each in answers] == [*"abab"]
    assert [each.headers["cache-status"] for each in answers] == APART


@pytest.mark.parametrize(
    ("header", "form", "read", "expected"),
    [
        ("X-Real-IP", "{}", lambda request: request.headers["X-Real-IP"], APART),
        ("X-Real-IP", "{}", lambda request: request.environ["HTTP_X_REAL_IP"], APART),
        ("X-Real-IP", "{}", lambda request: (request.path, request.headers.get("Origin")), SHARED),
        ("Cookie", "_ga={}", lambda request: request.cookies["_ga"], APART),
        ("X-Request-ID", "{}", lambda request: dict(request.headers), SHARED),
    ],
)
def test_an_address_or_a_cookie_of_a_hook_counts_but_no_id_that_it_only_logs(header, form, read, expected):
    assert visits(site_after(read, lambda: "page"), header, form) == expected


def test_an_id_counts_if_the_view_reads_what_the_hook_has_left():
    web = site_after(lambda request: setattr(flask.g, "id", request.headers["X-Request-ID"]), lambda: flask.g.id)
    assert visits(web, "X-Request-ID") == APART


@pytest.mark.parametrize("as_middleware", [False, True])
def test_what_middleware_or_a_dependency_has_read_counts(as_middleware):
    app = api_after(lambda request: found.set(request.client.host), lambda _: found.get(), as_middleware=as_middleware)
    assert [TestClient(app, client=(each, 1)).get("/").json() for each in "aba"] == [*"aba"]

    def keep(name):
        return lambda request: setattr(request.state, "found", request.headers.get(name))

    for header, hook, view, expected in [
        ("X-Real-IP", keep("X-Real-IP"), lambda _: "", APART),
        ("X-Real-IP", keep("Origin"), lambda request: request.state.found, SHARED),
        ("X-Request-ID", keep("X-Request-ID"), lambda _: "", SHARED),
        ("X-Request-ID", keep("X-Request-ID"), lambda request: request.state.found, APART),
    ]:
        assert visits(TestClient(api_after(hook, view, as_middleware=as_middleware)), header) == expected


def test_each_certificate_has_its_own_page():
    site = flask_app(cached_view(Node(), vary=[])(lambda: "page")).test_client()
    assert [site.get("/", environ_base={"SSL_CLIENT_S_DN": each}).headers["cache-status"] for each in "abab"] == APART
    assert visits(site, "X-SSL-Client-DN") == APART
    api, names = api_after(bool, lambda _: "page", as_middleware=False), iter("abab")

    async def with_tls(scope, receive, send):
        await api({**scope, "extensions": {"tls": {"client_cert_chain": [next(names)]}}}, receive, send)

    assert [TestClient(with_tls).get("/").headers["cache-status"] for _ in range(4)] == APART


@pytest.mark.parametrize(
    ("body", "headers", "second"),
    [
        ('<script nonce="r4nd0m"></script>', {}, MISS),
        ("", {"Content-Security-Policy": "script-src 'nonce-r4nd0m'"}, MISS),
        ("<p>a nonce is a number</p>", {"Content-Security-Policy": "script-src 'self'"}, HIT),
    ],
)
def test_a_page_with_a_nonce_is_not_stored(body, headers, second):
    api = TestClient(api_after(bool, lambda _: HTMLResponse(body, headers=headers), as_middleware=False))
    for web in api, site_after(bool, lambda: (body, headers)):
        assert [web.get("/").headers["cache-status"] for _ in range(2)] == [MISS, second]


def keeping(read):
    return lambda request: setattr(request.state, "found", read(request))


@pytest.mark.parametrize("as_middleware", [False, True])
@pytest.mark.parametrize(
    ("hook", "view", "expected"),
    [
        (keeping(lambda request: request.cookies.get("_ga")), lambda request: request.state.found, APART),
        (keeping(lambda request: request.headers["cookie"]), lambda request: request.state.found, APART),
        (keeping(lambda request: dict(request.cookies)), lambda request: request.state.found, APART),
        (lambda request: found.set(request.cookies["_ga"]), lambda _: found.get(), APART),
        (keeping(lambda request: request.cookies.get("language")), lambda request: request.state.found, SHARED),
        (keeping(lambda request: request.url.path), lambda request: request.state.found, SHARED),
        (lambda request: dict(request.headers), lambda _: "", SHARED),
    ],
)
def test_a_cookie_of_analytics_counts_only_if_asgi_middleware_has_read_it(hook, view, expected, as_middleware):
    assert visits(TestClient(api_after(hook, view, as_middleware=as_middleware)), "Cookie", "_ga={}") == expected


def test_a_page_for_a_visitor_without_the_cookie_that_middleware_asks_for_is_not_shared():
    hook = keeping(lambda request: request.cookies.get("_ga"))
    api = TestClient(api_after(hook, lambda request: request.state.found, as_middleware=True))
    assert [api.get("/", headers=each).json() for each in ({}, {"Cookie": "_ga=ada"}, {})] == [None, "ada", None]


def test_a_declared_cookie_costs_no_hits_and_other_routes_keep_plain_cookies():
    async def language(request: Request, language: Annotated[str, Cookie()] = "en"):
        request.state.language = language

    app = FastAPI(dependencies=[Depends(language)])

    @app.get("/")
    @cached_response(Node())
    def page(request: Request):
        return request.state.language

    @app.get("/plain")
    def plain(request: Request):
        return type(request.cookies) is dict

    assert visits(TestClient(app), "Cookie", "_ga={}") == SHARED
    assert TestClient(app).get("/plain").json() is True
