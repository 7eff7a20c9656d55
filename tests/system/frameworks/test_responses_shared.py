"""Who shares a cached page: `vary=`, `ignore=`, the traffic of real browsers and proxies, and the warning of misses."""

import hashlib
import itertools
import json
from base64 import b64encode
from typing import Annotated

import flask
import pytest
from fastapi import APIRouter, Depends, FastAPI, Header, Request
from fastapi.security import APIKeyHeader
from fastapi.testclient import TestClient
from itsdangerous import TimestampSigner
from starlette.middleware.sessions import SessionMiddleware

from crdtcache import Node
from crdtcache.contrib.responses import cached_response, cached_view
from tests.extras import needed
from tests.system.frameworks.test_responses import HIT, MISS, api_with, counting, flask_app, in_both, site_with


def runs(web, *requests):
    """For each request, the number of the run whose page it gets. A request is its headers, or its query."""
    answers = [web.get(f"/?{each}") if isinstance(each, str) else web.get("/", headers=each) for each in requests]
    return [answer.json()[0] for answer in answers]


def of_request(serve, read):
    """A route that shows what `read` takes from the request."""

    def route(request: Request):
        return [read(request)]

    return route if serve is api_with else lambda: [read(flask.request)]


# ---- vary= -----------------------------------------------------------------------------------------------------------


@in_both
def test_vary_names_the_headers_that_count_for_visitors_without_credentials(serve):
    web = serve(counting(), Node(), vary=["Accept-Language"])
    asked = [("en", "Firefox"), ("de", "Firefox"), ("en", "Safari")]
    assert runs(web, *({"Accept-Language": language, "User-Agent": agent} for language, agent in asked)) == [1, 2, 1]
    assert "accept-language" in web.get("/").headers["vary"]


@in_both
@pytest.mark.parametrize(
    "options", [{"vary": []}, {"vary": ["Accept"]}, {"ignore": ["a*", "c*", "s*", "x-*"]}], ids=str
)
@pytest.mark.parametrize(
    ("header", "form"),
    [("Authorization", "Bearer {}"), ("Cookie", "user={}"), ("Cookie", "session={}"), ("X-Api-Key", "{}")],
)
def test_neither_vary_nor_a_pattern_leaves_out_a_credential(serve, options, header, form):
    ada, bob = ({header: form.format(user)} for user in ("ada", "bob"))
    assert runs(serve(counting(), Node(), **options), ada, bob, {}, ada, {}) == [1, 2, 3, 1, 3]


def by_scheme(request: Request, key: Annotated[str, Depends(APIKeyHeader(name="X-Shop-Secret"))]):
    request.state.user = key


def by_parameter(request: Request, x_shop_secret: Annotated[str, Header()]):
    request.state.user = x_shop_secret


@pytest.mark.parametrize("place", ["route", "router", "include_router", "app"])
@pytest.mark.parametrize(
    ("log_in", "options"), [(by_scheme, {"vary": []}), (by_scheme, {"ignore": ["x-*"]}), (by_parameter, {"vary": []})]
)
def test_no_option_leaves_out_a_declared_header_by_accident(place, log_in, options):
    def at(here):
        return {"dependencies": [Depends(log_in)] if here == place else []}

    app, router = FastAPI(**at("app")), APIRouter(**at("router"))

    @router.get("/", **at("route"))
    @cached_response(Node(), ttl=60, **options)
    def me(request: Request):
        return request.state.user

    app.include_router(router, **at("include_router"))
    answers = [TestClient(app).get("/", headers={"X-Shop-Secret": user}) for user in ("ada", "bob", "ada")]
    assert [answer.json() for answer in answers] == ["ada", "bob", "ada"]
    assert [answer.headers["cache-status"] for answer in answers] == [MISS, MISS, HIT]


@in_both
def test_no_page_of_release_0_9_is_served(serve):
    cache = Node()
    web = serve(counting(), cache, vary=[])
    web.get("/")
    (key,) = [key for key in cache if key.startswith("response:")]
    if serve is api_with:
        target = ("GET", "http", "", "/", b"/", b"", "testserver")
    else:
        target = ("GET", "http", "site.test", "", "/", b"")
    former = hashlib.blake2b(ascii((target, [], [], "")).encode(), digest_size=20).hexdigest()
    assert key.rpartition(":")[2] != former


# ---- real traffic ----------------------------------------------------------------------------------------------------

NOISE = [
    *({name: "{}"} for name in ("X-B3-TraceId", "X-Datadog-Trace-Id", "newrelic", "X-Amz-Cf-Id", "Via", "X-Azure-Ref")),
    {"sentry-trace": "{}", "baggage": "sentry-trace_id={}, sentry-sampled=true"},
    {"X-Forwarded-For": "10.0.0.{}", "CF-Connecting-IP": "10.0.0.{}", "Forwarded": "for=10.0.0.{}"},
    {"Cookie": "_ga=GA1.1.{}; _ga_SITE=GS2.1.s{}$o1; AWSALB=a/{}+=="},
]


@in_both
def test_tracers_proxies_and_analytics_do_not_count(serve):
    noisy = [{name: form.replace("{}", n) for name, form in each.items()} for each in NOISE for n in "12"]
    assert set(runs(serve(counting(), Node()), {}, *noisy)) == {1}


@in_both
@pytest.mark.parametrize(
    ("header", "form"),
    [
        ("baggage", "sentry-trace_id=1,tenant={}"),
        ("Cookie", "_ga=1; _gateway={}"),
        ("Cookie", "_ga=1 user={}"),  # some parsers end a cookie at a space
        ("Forwarded", "for=10.0.0.1;host={}"),
        ("X-Forwarded-Host", "{}"),
        ("CF-IPCountry", "{}"),
    ],
)
def test_what_comes_beside_them_counts(serve, header, form):
    assert runs(serve(counting(), Node()), *({header: form.format(each)} for each in "aba")) == [1, 2, 1]


@in_both
@pytest.mark.parametrize(
    "read",
    [lambda request: request.headers.get("X-Real-IP"), lambda request: str(dict(request.headers)).count("10.0.0.1")],
)
def test_a_page_that_reads_the_address_serves_only_that_address(serve, read):
    web = serve(of_request(serve, read), Node())
    answers = [web.get("/", headers={"X-Real-IP": f"10.0.0.{host}"}) for host in (1, 2, 1, 2)]
    assert [answer.headers["cache-status"] for answer in answers] == [MISS, MISS, HIT, HIT]
    assert answers[0].json() == answers[2].json() != answers[1].json() == answers[3].json()


@in_both
def test_a_page_that_reads_other_headers_serves_all_addresses(serve):
    web = serve(of_request(serve, lambda request: request.headers.get("Accept") + str(request.cookies)), Node())
    answers = [web.get("/", headers={"X-Real-IP": f"10.0.0.{host}"}) for host in (1, 2)]
    assert answers[1].headers["cache-status"] == HIT


def test_each_session_of_starlette_has_its_own_page():
    def cookie(user, secret="for tests"):
        signed = TimestampSigner(secret).sign(b64encode(json.dumps({"user": user}).encode()))
        return {"Cookie": f"session={signed.decode()}"}

    web = api_with(counting(), Node())
    ada = cookie("ada")
    assert runs(web, ada, ada, cookie("bob"), cookie("ada", "forged")) == [1, 1, 2, 3]


# ---- ignore= ---------------------------------------------------------------------------------------------------------


@in_both
def test_ignore_names_headers_cookies_and_query_parameters(serve):
    web = serve(counting(), Node(), ignore=["X-Edge-*", "seen", "utm_*", "filter[ad]"])
    alike = [{"X-Edge-Id": "7"}, {"Cookie": "seen=1"}, "utm_source=mail&utm_term=", "filter%5Bad%5D=1"]
    assert runs(web, {}, *alike) == [1] * 5
    assert runs(web, "page=2", "utm_source=mail&page=2", "page=utm_source", {"Cookie": "seen=1; user=a"}) == [
        2,
        2,
        3,
        4,
    ]


@pytest.mark.parametrize("ignore", [["utm_*", "X-Edge"], ["utm_source", "X-Edge"]])
def test_ignore_also_covers_a_parameter_that_takes_just_that(ignore):
    count = counting()

    def route(utm_source: str = "", page: int = 1, x_edge: Annotated[str, Header()] = ""):
        return count()

    web = api_with(route, Node(), ignore=ignore)
    assert runs(web, "utm_source=a", "utm_source=b", {"X-Edge": "1"}, "page=2") == [1, 1, 1, 2]


def test_the_name_of_a_parameter_leaves_the_cookie_of_that_name_in_the_key():
    count = counting()

    def route(session: Annotated[object, Depends(lambda: object())]):  # noqa: PLW0108
        return count()

    web = api_with(route, Node(), ignore=["session"])
    assert runs(web, *({"Cookie": f"session={user}"} for user in "aba")) == [1, 2, 1]


@in_both
@pytest.mark.parametrize("header", ["Authorization", "Cookie"])
def test_ignore_leaves_out_a_credential_by_its_name_unless_the_page_reads_it(serve, header, caplog):
    ada, bob = {header: "user=ada"}, {header: "user=bob"}
    assert runs(serve(counting(), Node(), ignore=[header]), ada, bob) == [1, 1]
    web = serve(of_request(serve, lambda request: request.headers[header]), Node(), ignore=[header])
    assert runs(web, ada, bob) == ["user=ada", "user=bob"]
    assert f"reads the header {header.lower()!r}, which ignore= leaves out" in caplog.text


def members_site(framework, shows, **options):
    """A page behind a check of the session. Returns a function that makes the browser of a user."""
    if framework == "flask":
        pages = {"nothing": lambda: "all", "session": lambda: flask.session["user"], "found": lambda: flask.g.user}
        app = flask_app(cached_view(Node(), **options)(lambda: [pages[shows]()]))
        app.before_request(lambda: setattr(flask.g, "user", flask.session.get("user")))
        app.post("/<user>", endpoint="log in")(lambda user: flask.session.update(user=user) or "")
        new_browser = app.test_client
    else:
        app = FastAPI()
        app.add_middleware(SessionMiddleware, secret_key="for tests")

        def check(request: Request):
            request.state.user = request.session["user"]

        @app.get("/", dependencies=[Depends(check)])
        @cached_response(Node(), **options)
        def page(request: Request):
            return [
                "all" if shows == "nothing" else request.state.user if shows == "found" else request.session["user"]
            ]

        @app.post("/{user}")
        def log_in(request: Request, user: str):
            request.session["user"] = user

        new_browser = lambda: TestClient(app)  # noqa: E731

    def browser_of(user):
        browser = new_browser()
        browser.post(f"/{user}")
        return browser

    return browser_of


@pytest.mark.parametrize("framework", ["flask", "fastapi"])
@pytest.mark.parametrize("name", ["Cookie", "session"])
@pytest.mark.parametrize("shows", ["nothing", "session", "found"])
def test_without_the_session_in_its_key_a_page_that_reads_it_is_not_stored(framework, name, shows, caplog):
    browser_of = members_site(framework, shows, ignore=[name])
    answers = [browser_of(user).get("/") for user in ("ada", "bob")]
    expected = (["all"], HIT) if shows == "nothing" else (["bob"], MISS)
    assert (json.loads(answers[1].text), answers[1].headers["cache-status"]) == expected
    assert ("reads the session, which ignore= leaves out" in caplog.text) == (shows != "nothing")
    assert "Cookie" in answers[0].headers["vary"]


@pytest.mark.parametrize("options", [{"vary": []}, {"vary": [], "ignore": ["Cookie"]}], ids=str)
@pytest.mark.parametrize("is_guarded", [False, True])
def test_a_layout_with_the_current_user_of_flask_login_shows_no_other(options, is_guarded):
    login = needed("flask_login")

    class User(login.UserMixin):
        def __init__(self, name):
            self.id = name

    view = cached_view(Node(), **options)(lambda: flask.render_template_string("{{ current_user.id }}"))
    app = flask_app(login.login_required(view) if is_guarded else view)
    login.LoginManager(app).user_loader(User)
    app.post("/<name>", endpoint="log in")(lambda name: str(login.login_user(User(name))))
    for name in "ada", "bob":
        browser = app.test_client()
        browser.post(f"/{name}")
        assert [browser.get("/").text for _ in range(2)] == [name, name]


# ---- the warning -----------------------------------------------------------------------------------------------------


@in_both
@pytest.mark.parametrize(
    ("request_of", "text"),
    [
        (lambda n: {"X-Edge-Id": f"secret{n}", "X-Rare": str(n // 3)}, "in the header 'x-edge-id'; name in ignore="),
        (lambda n: {"Cookie": f"user=ada; seen=secret{n}"}, "in the cookie 'seen'; name in ignore="),
        (lambda n: f"page=1&fbclid=secret{n}", "in the query parameter 'fbclid'; name in ignore="),
        (lambda n: f"secret{n}", "in the query parameter;"),
        (lambda n: {"Cookie": f"session=secret{n}"}, "only then write ignore=['Cookie']"),
        (lambda n: {"Authorization": f"secret{n}"}, "only then write ignore=['authorization']"),
    ],
)
def test_a_route_that_rarely_hits_says_once_what_differs(serve, request_of, text, caplog):
    web = serve(counting(), Node())
    runs(web, {}, {}, {})  # the hits of a monitor
    runs(web, *(request_of(n) if n % 15 else {} for n in range(1, 60)))
    assert len(caplog.messages) == caplog.text.count(text) == 1
    assert "secret" not in caplog.text


def test_a_route_whose_users_come_back_does_not_warn(caplog):
    runs(site_with(counting(), Node()), *({"Authorization": str(n // 2)} for n in range(100)))
    assert not caplog.messages


# ---- the visitor in the ASGI scope -----------------------------------------------------------------------------------


def app_with_visitors(read, ignore):
    """An app whose middleware leaves a session and a user in the scope, and whose page shows what `read` finds."""
    app = FastAPI()

    @app.get("/")
    @cached_response(Node(), ignore=ignore)
    def page(request: Request):
        return [read(request)]

    async def with_visitor(scope, receive, send):
        name = (
            Request(scope).headers["authorization"] if "Authorization" in ignore else Request(scope).cookies["session"]
        )
        await app({**scope, "session": {"name": name}, "user": name, "user_id": name}, receive, send)

    return TestClient(with_visitor)


READS_OF_USER = [lambda request: request.user, lambda request: request["user"], lambda request: request.scope["user"]]
READS_OF_SESSION = [
    lambda request: request["session"]["name"],
    lambda request: request.scope.get("session", {})["name"],
    lambda request: dict(request.scope)["session"]["name"],
    lambda request: Request(request.scope).session["name"],
    lambda request: request.scope["user_id"],
]


@pytest.mark.parametrize("read", READS_OF_SESSION + READS_OF_USER)
def test_a_page_that_takes_the_session_from_the_scope_is_not_shared(read):
    web = app_with_visitors(read, ["session"])
    assert runs(web, {"Cookie": "session=ada"}, {"Cookie": "session=bob"}) == ["ada", "bob"]


@pytest.mark.parametrize("read", READS_OF_USER)
def test_a_page_that_shows_the_user_of_an_ignored_header_is_not_shared(read):
    web = app_with_visitors(read, ["Authorization"])
    assert runs(web, {"Authorization": "ada"}, {"Authorization": "bob"}) == ["ada", "bob"]


def test_the_truth_of_a_request_reads_nothing():
    numbers = itertools.count(1)
    web = app_with_visitors(lambda request: next(numbers) if request else 0, ["session"])
    assert runs(web, *({"Cookie": f"session={name}", "X-Request-ID": name} for name in ("ada", "bob"))) == [1, 1]
