"""The site of a lending library, with a route for each everyday feature of FastAPI and Flask."""

import enum
import functools
import io
import logging
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from logging.handlers import BufferingHandler
from typing import Annotated
from uuid import UUID

import flask
import jinja2
from fastapi import (
    APIRouter,
    BackgroundTasks,
    Cookie,
    Depends,
    FastAPI,
    Header,
    HTTPException,
    Query,
    Request,
    Response,
)
from fastapi.responses import JSONResponse, RedirectResponse, StreamingResponse
from fastapi.templating import Jinja2Templates
from fastapi.testclient import TestClient
from flask.views import MethodView
from pydantic import BaseModel
from starlette.middleware.sessions import SessionMiddleware

from crdtcache import CrdtCacheError, Node
from crdtcache.contrib.fastapi import lifespan


class Genre(enum.StrEnum):
    CRIME = "crime"
    POETRY = "poetry"


class Book(BaseModel):
    title: str
    pages: int = 100


class Member(BaseModel):
    name: str


class MemberWithPin(Member):
    pin: str


class Author(BaseModel):
    name: str


class Review(BaseModel):
    stars: int


class Summary(BaseModel):
    words: int


@dataclass
class Branch:
    town: str


def fastapi_inputs(app, cached):
    @app.get("/path/{shelf}")
    @cached()
    async def path(shelf: int):
        return {"shelf": shelf}

    @app.get("/enum/{genre}")
    @cached()
    def choice(genre: Genre):
        return {"genre": genre}

    @app.get("/query")
    @cached()
    def query(n: int = 0, word: Annotated[list[str] | None, Query()] = None):
        return [n, word]

    @app.post("/body", status_code=201)
    @cached()
    async def body(book: Book) -> Book:
        return book

    @app.get("/header")
    @cached()
    def header(x_card: Annotated[str, Header()], theme: Annotated[str, Cookie()] = "light"):
        return [x_card, theme]

    def paging(response: Response, n: int):
        response.headers["X-Page"] = str(n)
        return {"offset": 20 * n}

    @app.get("/dependency")
    @cached()
    def dependency(page: Annotated[dict, Depends(paging)], response: Response):
        return page

    def connect():
        yield object()

    @app.get("/connection")
    @cached(ignore=["database"])
    def connection(n: int, database: Annotated[object, Depends(connect)]):
        return n


def fastapi_requests(app, cached):
    @app.get("/unread-request")
    @cached(ignore=["request"])
    def unread_request(request: Request, n: int):
        return [request.app.title, n]

    @app.get("/header-beside-url")
    @cached(key="card:{request.url}")
    async def header_beside_url(request: Request):
        return request.headers["X-Card"]

    @app.get("/query-beside-path")
    @cached(key="aisle:{request.url.path}")
    def query_beside_path(request: Request):
        return request.query_params["n"]

    @app.get("/header-in-key")
    @cached(key="holder:{request.headers[x-card]}")
    def header_in_key(request: Request):
        return request.headers["X-Card"]

    @app.get("/request")
    @cached()
    def whole_request(request: Request):
        return request.query_params["n"]

    @app.get("/ignored-request")
    @cached(ignore=["request"])
    def ignored_request(request: Request):
        return request.query_params["n"]


def fastapi_outputs(app, cached):
    @app.get("/response-model", response_model=Member)
    @cached()
    def response_model(n: int):
        return MemberWithPin(name=f"member {n}", pin="0000")

    router = APIRouter()

    @router.get("/router", response_model=list[Review])
    @cached()
    def reviews(n: int):
        return [Review(stars=n)]

    app.include_router(router)

    @cached()
    async def ask(words, schema, base):
        return schema(words=words)

    @app.get("/schema")
    async def summary(n: int):
        return await ask(n, Summary, BaseModel)

    @app.get("/unset", response_model_exclude_unset=True)
    @cached()
    def unset(n: int) -> list[Book]:
        return [Book(title=f"volume {n}")]

    @app.get("/models-in-dict")
    @cached()
    async def models_in_dict(n: int) -> dict:
        return {"authors": [Author(name=f"author {n}")]}

    @app.get("/types")
    @cached()
    def types(n: int):
        return {"due": date(2031, 1, n), "fee": Decimal("0.50"), "loan": UUID(int=n), "term": timedelta(days=n)}

    @app.get("/json-response")
    @cached()
    def json_response(n: int):
        return JSONResponse({"queue": n}, 202, {"Retry-After": str(n)})

    @app.get("/redirect")
    @cached()
    def redirect(n: int):
        return RedirectResponse(f"/path/{n}")

    pages = jinja2.DictLoader({"hall": "<h1>Hall {{ request.query_params.n }}</h1>"})
    templates = Jinja2Templates(env=jinja2.Environment(loader=pages, autoescape=True))

    @app.get("/template")
    @cached(key="hall:{request.url}")
    def template(request: Request):
        return templates.TemplateResponse(request, "hall")

    @app.get("/stream")
    @cached()
    def stream(n: int):
        return StreamingResponse(iter([b"line\n"] * n))

    @app.get("/exception")
    @cached()
    def exception(n: int):
        raise HTTPException(404, f"no shelf {n}")


def fastapi_effects(app, cached):
    @app.get("/set-status")
    @cached(key="status:{n}")
    async def set_status(n: int, response: Response):
        response.status_code = 410
        return n

    @app.get("/set-header")
    @cached()
    def set_header(n: int, response: Response):
        response.headers["X-Copies"] = str(n)

    @app.get("/set-cookie")
    @cached(ignore=["response"])
    def set_cookie(n: int, response: Response):
        response.set_cookie("branch", str(n))

    @app.get("/task")
    @cached(ignore=["tasks"])
    def task(n: int, tasks: BackgroundTasks):
        tasks.add_task(abs, n)

    @app.get("/session")
    @cached(key="visit:{request.url}")
    def session(request: Request):
        request.session["seen"] = True


def flask_results(app, cached):
    @app.get("/text/<int:n>")
    @cached()
    def text(n):
        return flask.render_template_string("<p>Room {{ n }}</p>", n=n)

    @app.get("/jsonify/<int:n>")
    @cached(key="copies:{n}")
    def jsonify(n):
        return flask.jsonify(copies=n)

    @app.get("/tuple/<int:n>")
    @cached()
    def with_status(n):
        return flask.jsonify(missing=n), 404, {"X-Shelf": n}

    @app.get("/dataclass/<town>")
    @cached()
    def record(town):
        return {"branch": Branch(town)}

    @app.get("/redirect/<int:n>")
    @cached()
    def redirect(n):
        return flask.redirect(f"/text/{n}")

    @app.get("/file/<int:n>")
    @cached()
    def file(n):
        return flask.send_file(io.BytesIO(b"label" * n), "text/plain")

    @app.get("/abort/<int:n>")
    @cached()
    def abort(n):
        flask.abort(403, f"room {n} is closed")

    @app.get("/cookie/<n>")
    @cached()
    def cookie(n):
        response = flask.make_response("noted")
        response.set_cookie("branch", n)
        return response

    @app.get("/not-modified/<n>")
    @cached()
    def not_modified(n):
        return flask.Response(status=304)


def flask_requests(app, cached):
    @app.before_request
    def choose_language():
        flask.g.language = flask.request.args.get("language")

    @app.route("/form", methods=["GET", "POST"])
    @cached()
    def form():
        return "thanks" if flask.request.method == "POST" else "<form>"

    @app.get("/query")
    @cached()
    def query():
        return flask.request.args["n"]

    @app.get("/query-in-key")
    @cached(key=lambda **_: flask.request.url)
    def query_in_key():
        return flask.request.args["n"]

    @app.post("/body")
    @cached()
    def body():
        return flask.request.get_json()

    @app.get("/header")
    @cached()
    def header():
        return flask.request.headers["X-Card"]

    @app.get("/session/<n>")
    @cached()
    def session(n):
        return flask.session.get("name", n)

    @app.get("/after/<n>")
    @cached()
    def after(n):
        flask.after_this_request(lambda response: response.headers.set("X-Desk", n) or response)
        return n

    class Catalogue(MethodView):
        @cached(ignore=["self"])
        def get(self):
            return flask.request.args["n"]

    app.add_url_rule("/class", view_func=Catalogue.as_view("class"))


class Site:
    """Both applications, with each route under the decorator that `cached` makes."""

    def __init__(self, cached):
        api = FastAPI(lifespan=lifespan(Node(listen=None)))
        api.add_middleware(SessionMiddleware, secret_key="for tests")
        for add in fastapi_inputs, fastapi_requests, fastapi_outputs, fastapi_effects:
            add(api, cached)
        with TestClient(api):  # runs the lifespan, which closes its node
            self._api = api
        self._pages = flask.Flask(__name__)
        self._pages.secret_key = "for tests"
        for add in flask_results, flask_requests:
            add(self._pages, cached)

    def ask(self, framework, path, n):
        """The status, headers and body for a new visitor, whose query, header and body all depend on `n`."""
        options = {"method": "GET", "headers": {"X-Card": str(n), "Cookie": f"theme={n}"}}
        if path in ("/template", "/session", "/header-beside-url", "/query-beside-path"):
            del options["headers"]["Cookie"]  # their keys are bare URLs, so it would keep them from the cache
        if path == "/body":
            options |= {"method": "POST", "json": {"title": f"volume {n}"}}
        url = path.format(n=n, genre=list(Genre)[n - 1]) + f"?n={n}&word=a&word=b"
        if framework == "flask":
            response = self._pages.test_client().open(url, **options)
        else:
            response = TestClient(self._api, follow_redirects=False).request(url=url, **options)
        # The date, and the signature after the data of a session, depend on the time.
        headers = {name: text for name, text in response.headers.items() if name != "Date"}
        if path == "/session" and "set-cookie" in headers:
            headers["set-cookie"] = headers["set-cookie"].partition(".")[0]
        return [response.status_code, headers, response.text]


class Comparison:
    """The site with and without the cache."""

    def __init__(self, cache):
        self._cache = cache
        self._functions = []
        self._plain = Site(lambda **_: lambda function: function)
        self._cached = Site(lambda **options: functools.partial(self._decorate, options))
        self._log = BufferingHandler(1_000)
        logging.getLogger("crdtcache").addHandler(self._log)

    def _decorate(self, options, function):
        self._functions.append(self._cache.cached(ttl="1h", **options)(function))
        return self._functions[-1]

    def _hits(self):
        return sum(function.cache_info().hits for function in self._functions)

    def visit(self, framework, path):
        """Send two different requests to both sites."""
        self._log.flush()
        hits = self._hits()
        plain = [self._plain.ask(framework, path, n) for n in (1, 2)]
        try:
            cached = [self._cached.ask(framework, path, n) for n in (1, 2)]
            said = "\n".join(record.getMessage() for record in self._log.buffer)
        except CrdtCacheError as error:
            cached = None
            said = str(error)
        assert self._cache.wait_replicated(timeout=60).ok
        return {"plain": plain, "cached": cached, "hits": self._hits() - hits, "said": said}
