"""A page is not shared across an input that it has read, and keeps the Cache-Control of its application."""

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated

import flask
import pytest
from fastapi import Cookie, Depends, FastAPI, Header, Request, Response
from fastapi.testclient import TestClient
from pydantic import BaseModel, Field

from crdtcache import Node
from crdtcache.contrib.responses import cached_response, cached_view
from tests.system.frameworks.test_responses import (
    HIT,
    MISS,
    api_with,
    counting,
    flask_app,
    in_both,
    site_with,
    statuses,
)
from tests.system.frameworks.test_responses_shared import of_request, runs

APART = [MISS, MISS, HIT, HIT]
SHARED = [MISS, HIT, HIT, HIT]


def visits(web, header, form="{}"):
    """Two visitors who differ in one header come twice."""
    return [web.get("/", headers={header: form.format(each)}).headers["cache-status"] for each in "abab"]


def reading(serve, read, **options):
    return serve(of_request(serve, lambda request: str(read(request))), Node(), **options)


def in_environ(name):
    return "HTTP_" + name.upper().replace("-", "_")


@pytest.mark.parametrize(("header", "form"), [("X-Real-IP", "{}"), ("baggage", "sentry-id={}"), ("Cookie", "_ga={}")])
@pytest.mark.parametrize(
    ("serve", "read"),
    [
        (site_with, lambda request, name: request.environ[in_environ(name)]),
        (site_with, lambda request, name: request.headers.environ.get(in_environ(name))),
        (site_with, lambda request, name: flask.Request(request.environ).headers[name]),
        (site_with, lambda request, _: {**request.environ}),
        (site_with, lambda request, _: request.environ.copy()),
        (site_with, lambda request, _: json.dumps(request.environ, default=str)),
        (site_with, lambda request, _: request.headers),
        (api_with, lambda request, name: request.headers.getlist(name)),
        (api_with, lambda request, name: Request(request.scope).headers[name]),
        (api_with, lambda request, _: request["headers"]),
        (api_with, lambda request, _: request.headers.raw),
        (api_with, lambda request, _: request.headers.mutablecopy()),
    ],
)
def test_an_input_counts_however_it_is_read(serve, read, header, form):
    assert visits(reading(serve, lambda request: read(request, header)), header, form) == APART


@in_both
@pytest.mark.parametrize(
    ("read", "options", "expected"),
    [
        (lambda request: request.cookies["_ga"], {}, APART),
        (lambda request: dict(request.cookies), {"vary": []}, APART),
        (lambda request: request.cookies.get("_gid"), {}, SHARED),
        (lambda request: (request.url, request.base_url, "Accept" in request.headers), {}, SHARED),
        (lambda request: request.cookies["_ga"], {"ignore": ["_ga"]}, SHARED),
        (lambda _: "", {"vary": ["Cookie"]}, APART),
        (lambda _: "", {"vary": ["_ga"]}, APART),
    ],
)
def test_an_analytics_cookie_counts_if_it_is_read_or_named(serve, read, options, expected):
    assert visits(reading(serve, read, **options), "Cookie", "_ga={}") == expected


@in_both
def test_a_read_that_depends_on_another_counts_too(serve):
    web = reading(serve, lambda request: "Via" in request.headers and request.headers["X-Real-IP"])
    assert runs(web, {}, *({"Via": "edge", "X-Real-IP": each} for each in "aba"), {}) == ["False", *"aba", "False"]


@pytest.mark.parametrize(("ignore", "expected"), [([], "aba"), (["X-Forwarded-For"], "aaa")])
def test_the_address_of_the_connection_counts_if_it_is_read(ignore, expected):
    site = flask_app(cached_view(Node(), ignore=ignore)(lambda: flask.request.remote_addr)).test_client()
    assert "".join(site.get("/", environ_base={"REMOTE_ADDR": each}).text for each in "aba") == expected
    api = reading(api_with, lambda request: request.client.host, ignore=ignore).app
    assert "".join(TestClient(api, client=(each, 1)).get("/").json()[0] for each in "aba") == expected


@pytest.mark.parametrize(
    ("read", "expected"),
    [
        (lambda request: vars(request)["remote_addr"], APART),
        (lambda request: (request.args, request.form, request.url, request.environ.get("absent")), SHARED),
    ],
)
@pytest.mark.parametrize("ignore", [[], ["session"]])
def test_the_dict_of_a_request_counts_for_its_address(read, ignore, expected):
    web = flask_app(cached_view(Node(), ignore=ignore)(lambda: str(read(flask.request)))).test_client()
    assert [web.get("/", environ_base={"REMOTE_ADDR": each}).headers["cache-status"] for each in "abab"] == expected


def in_another_thread(read):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(read).result()


def test_the_dict_of_a_request_counts_while_another_thread_reads_an_attribute():
    class SlowRequest(flask.Request):
        @property
        def visitor(self):
            return in_another_thread(lambda: vars(self)["remote_addr"])

    app = flask_app(cached_view(Node())(lambda: flask.request.visitor))
    app.request_class = SlowRequest
    assert [app.test_client().get("/", environ_base={"REMOTE_ADDR": each}).text for each in "ab"] == ["a", "b"]


def test_all_headers_count_while_another_thread_reads_one():
    def read(request):
        headers = request.headers
        return headers.get("Host", type=lambda _: in_another_thread(lambda: list(headers)))

    assert visits(reading(site_with, read), "X-Real-IP") == APART


@pytest.mark.parametrize(
    ("view", "expected"),
    [
        (lambda: flask.render_template_string("{{ user }}", **vars(flask.g)), [("a", False), ("b", False)]),
        (lambda: setattr(flask.g, "title", "shop") or "", [("", False), ("", True)]),
    ],
)
def test_the_dict_of_g_counts_for_a_session_that_a_hook_has_read(view, expected):
    app = flask_app(cached_view(Node(), ignore=["session"])(view))
    app.secret_key = "of the test"
    app.before_request(lambda: setattr(flask.g, "user", flask.session["user"]))
    answers = []
    for user in "ab":
        web = app.test_client()
        with web.session_transaction() as session:
            session["user"] = user
        answers.append(web.get("/"))
    assert [(each.text, each.headers.get("cache-status") == HIT) for each in answers] == expected


def test_what_a_hook_has_parsed_counts_and_a_write_reaches_the_environ():
    def view():
        flask.request.environ["seen"] = "yes"
        return flask.request.access_route[0]

    app = flask_app(cached_view(Node())(view))
    app.before_request(lambda: flask.request.access_route and None)
    seen = []
    app.teardown_request(lambda _: seen.append(flask.request.environ.get("seen")))
    assert visits(app.test_client(), "X-Forwarded-For") == APART
    assert seen == ["yes", "yes", None, None]


@pytest.mark.parametrize(
    ("entry", "header", "expected"),
    [("COUNTRY", "X-Real-IP", APART), ("COUNTRY", "Via", SHARED), ("event", "Via", APART), ("absent", "Via", SHARED)],
)
def test_an_unknown_entry_of_the_server_counts_for_what_it_may_hold(entry, header, expected):
    web = flask_app(cached_view(Node())(lambda: str(flask.request.environ.get(entry)))).test_client()
    web.environ_base.update(COUNTRY="NO", event={"headers": {}})
    assert visits(web, header) == expected


def test_what_the_override_of_a_dependency_declares_counts():
    def placeholder():
        pass

    def shop(x_shop: Annotated[str, Header()]):
        pass

    app = FastAPI(dependencies=[Depends(placeholder)])
    app.dependency_overrides[placeholder] = shop
    app.get("/")(cached_response(Node(), vary=[])(counting()))
    assert visits(TestClient(app), "X-Shop") == APART


class Edge(BaseModel):
    x_real_ip: str = ""
    shop: str = Field("", alias="x-shop")


class Anything(BaseModel, extra="allow"):
    pass


@pytest.mark.parametrize("vary", [None, []])
@pytest.mark.parametrize(
    ("hint", "header", "expected"),
    [
        (Annotated[Edge, Header()], "X-Real-IP", APART),
        (Annotated[Edge, Header()], "X-Shop", APART),
        (Annotated[Edge, Header()], "Via", SHARED),
        (Annotated[Anything, Header()], "Via", APART),
        (Annotated[str, Header(validation_alias="CF-Ray")], "CF-Ray", APART),
        (Annotated[str, Cookie(alias="_ga")], "Cookie", APART),
    ],
)
def test_what_a_dependency_declares_counts(vary, hint, header, expected):
    def dependency(value: hint):
        pass

    app = FastAPI(dependencies=[Depends(dependency)])
    app.get("/")(cached_response(Node(), vary=vary)(counting()))
    assert visits(TestClient(app), header, "_ga={}") == expected


def keep_nowhere(response):
    response.headers.setdefault("Cache-Control", "no-store")
    return response


def test_a_default_of_the_application_comes_before_that_of_a_page():
    site = flask_app(cached_view(Node())(counting()))
    site.after_request(keep_nowhere)
    api = FastAPI()
    api.mount("/", api_with(counting(), Node()).app)

    @api.middleware("http")
    async def secure(request, call_next):
        return keep_nowhere(await call_next(request))

    for web in site.test_client(), TestClient(api):
        for status in MISS, HIT:
            headers = web.get("/").headers
            assert (headers["cache-control"], headers["cache-status"]) == ("no-store", status)


@pytest.mark.parametrize(("serve", "kind"), [(api_with, Response), (site_with, flask.Response)])
@pytest.mark.parametrize(("seconds", "second"), [(0, MISS), (100, HIT)])
def test_a_page_that_shared_caches_must_not_reuse_is_not_stored(serve, kind, seconds, second):
    web = serve(lambda: kind("page", headers={"Cache-Control": f"max-age=60, s-maxage={seconds}"}), Node())
    assert statuses(web) == [MISS, second]
