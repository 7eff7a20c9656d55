"""Each test fails when a library changes a part that docs/contributing.md lists."""

import _ssl
import abc
import asyncio
import contextvars
import enum
import inspect
import multiprocessing.spawn
import signal
import sqlite3
import subprocess
import sys
import threading
import warnings
from contextlib import closing
from typing import Annotated, Generic, TypeVar

import pytest

from crdtcache.loading.refresh.caller_state import _OF_THE_REQUEST, variables
from crdtcache.loading.routes.find_view import layers_of
from crdtcache.loading.transactions.drivers import _is_open
from crdtcache.process import checkpoints
from crdtcache.values.attributes import derived_attributes
from tests.extras import needed

T = TypeVar("T")


def parameters(function):
    return list(inspect.signature(inspect.unwrap(function)).parameters)


def get(app, path):
    async def ignore(*_):
        return {"type": "http.request"}

    scope = {"type": "http", "method": "GET", "path": path, "headers": [], "query_string": b""}
    with asyncio.Runner() as runner:
        runner.run(app(scope, ignore, ignore))


@pytest.mark.parametrize("library", ["starlette", "fastapi"])
def test_each_request_passes_the_handle_of_its_route(monkeypatch, library):
    starlette, seen = needed("starlette.applications"), []
    kind = needed("fastapi.routing").APIRoute if library == "fastapi" else needed("starlette.routing").Route
    handle = kind.handle

    async def noting(route, scope, receive, send):
        seen.append((route.endpoint, scope["path_params"]))
        await handle(route, scope, receive, send)

    monkeypatch.setattr(kind, "handle", noting)

    def endpoint(request: needed("starlette.requests").Request):
        return needed("starlette.responses").Response(request.url.path)

    if library == "fastapi":
        app, router = needed("fastapi").FastAPI(), needed("fastapi").APIRouter()
        router.get("/{item}")(endpoint)
        app.include_router(router)
    else:
        app = starlette.Starlette(routes=[kind("/{item}", endpoint)])

    get(app, "/tea")
    assert seen == [(endpoint, {"item": "tea"})]


def test_fastapi_describes_the_parameters_of_a_route():
    fastapi, utils = needed("fastapi"), needed("fastapi.dependencies.utils")

    def user(token: Annotated[str, fastapi.Header(alias="X-Token")], request: fastapi.Request): ...

    def route(item: int, who: Annotated[None, fastapi.Depends(user)]) -> str: ...

    assert utils.get_typed_signature(route).parameters["item"].annotation is int
    assert utils.get_typed_return_annotation(route) is str
    for dependant in (
        fastapi.routing.APIRoute("/{item}", route).dependant,
        utils.get_dependant(path="/{item}", call=route),
    ):
        [inner] = dependant.dependencies
        assert (inner.name, inner.call, inner.request_param_name) == ("who", user, "request")
        assert [each.alias for each in dependant.path_params + inner.header_params] == ["item", "X-Token"]
        assert (inner.query_params, inner.cookie_params, inner.body_params) == ([], [], [])
        assert (inner.http_connection_param_name, inner.path) == (None, "/{item}")


def test_fastapi_shows_the_response_class_of_an_included_route():
    fastapi = needed("fastapi")
    app, router = fastapi.FastAPI(openapi_url=None), fastapi.APIRouter()
    router.get("/")(endpoint := lambda: "")
    app.include_router(router, prefix="/text", default_response_class=fastapi.responses.PlainTextResponse)
    [included] = fastapi.routing.iter_route_contexts(app.routes)
    assert included.response_class is fastapi.responses.PlainTextResponse
    original = included.original_route
    assert (type(original), original.endpoint) == (fastapi.routing.APIRoute, endpoint)


def test_the_handler_of_fastapi_needs_no_event_loop(monkeypatch):
    fastapi, rendering = needed("fastapi"), needed("crdtcache.contrib.responses.fastapi_rendering")
    app = fastapi.FastAPI()
    app.get("/", response_model=list[int])(lambda: [1])
    monkeypatch.setattr(asyncio, "run", lambda _: pytest.fail("the handler has awaited something"))
    bodies = []

    @app.get("/real")
    def real(request: fastapi.Request):
        route = next(each for each in app.routes if each.path == "/")
        bodies.append(rendering.Renderer(app, route).render_in_thread(request.scope, ["7"], None).body)

    get(app, "/real")
    assert bodies == [b"[7]"]


def test_requests_headers_and_g_may_change_their_class():
    flask = needed("flask")
    request = needed("starlette.requests").Request({"type": "http", "headers": []})
    with flask.Flask(__name__).test_request_context():
        own = flask.request._get_current_object()
        for each in (request, request.headers, own, own.headers, flask.g._get_current_object()):
            object.__setattr__(each, "__class__", counting := type("Counting", (type(each),), {"__slots__": ()}))
            vars(each)["counts"] = 0
        assert type(flask.g._get_current_object()) is counting
        assert {type(each).__name__ for each in (request.headers, flask.request.headers)} == {"Counting"}


def test_flask_shows_its_session_and_its_callbacks():
    flask = needed("flask")
    from crdtcache.contrib.responses.flask_visits import ViewVisit, _session

    app = flask.Flask(__name__)
    app.secret_key = "secret"

    def request():
        with app.test_request_context():
            assert not _session().accessed
            flask.session["user"] = "ada"
            flask.after_this_request(lambda response: response)
            assert _session().accessed
            state = ViewVisit(print, (), {}, flask.request, None).state()
            assert state == {"changes the session": ("{'user': 'ada'}", True), "calls after_this_request": 1}
            return variables()

    of_refresh = contextvars.Context().run(request)
    assert not of_refresh.run(flask.has_app_context)
    assert not of_refresh.run(flask.has_request_context)


def test_werkzeug_keeps_the_callbacks_and_the_status_of_a_response():
    response = needed("werkzeug").Response(status=201)
    response.call_on_close(print)
    assert [vars(response)[name] for name in ("_on_close", "_status", "_status_code")] == [[print], "201 CREATED", 201]


def test_the_test_clients_send_through_one_method(monkeypatch):
    monkeypatch.setattr(needed("werkzeug.test").Client, "open", lambda *_, **__: "sent")
    assert needed("werkzeug.test").Client(None).get("/") == "sent"
    with warnings.catch_warnings(action="ignore"):
        client = needed("starlette.testclient").TestClient
    monkeypatch.setattr(client, "send", lambda *_, **__: "sent")
    assert client(needed("starlette.applications").Starlette()).get("/") == "sent"


def test_flask_caching():
    flask, caching = needed("flask"), needed("flask_caching")
    cache = caching.Cache(app := flask.Flask(__name__), config={"CACHE_TYPE": "SimpleCache"})
    assert cache._memvname("load") == "load_memver"
    assert needed("flask_caching.backends.base").BaseCache(7)._normalize_timeout(None) == 7
    redis = needed("redis")
    with app.app_context():
        assert isinstance(caching.Cache(app, config={"CACHE_TYPE": "RedisCache"}).cache._write_client, redis.Redis)


def test_flask_smorest_marks_a_view_with_etags():
    assert needed("flask_smorest").Blueprint("shop", __name__).etag(lambda: "")._apidoc["etag"]


def test_dishka_names_the_function_that_it_wraps():
    def view(_number: needed("dishka").FromDishka[int]): ...

    injected = needed("dishka.integrations.flask").inject(view)
    assert layers_of(injected) == [injected, view]


OF_DJANGO = """
import django
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()
from django import db, http, test
from django.core.cache.backends.redis import RedisCache
from django.test import runner

calls = []
for name in ("commit", "rollback"):
    setattr(db.connection, name, lambda name=name, end=getattr(db.connection, name): calls.append(name) or end())
for fails in (False, True):
    with db.transaction.atomic():
        db.transaction.set_rollback(fails)
assert calls == ["commit", "rollback"], calls

atomics = test.TestCase._enter_atomics()
assert db.connection.atomic_blocks[-1]._from_testcase
test.TestCase._rollback_atomics(atomics)

private = {name for name in vars(http.HttpResponse("text")) if name.startswith("_")}
assert private == {"_container", "_charset", "_reason_phrase", "_resource_closers", "_handler_class"}, private
serializer = RedisCache("redis://127.0.0.1:1", {})._cache._serializer
assert serializer.loads(serializer.dumps([1])) == [1]
"""


def test_django():
    needed("django"), needed("redis")
    subprocess.run([sys.executable, "-c", OF_DJANGO], check=True, timeout=120)  # its settings are global


def test_asgiref_keeps_the_thread_of_a_request_in_known_variables():
    sync = needed("asgiref.sync")
    assert isinstance(sync.AsyncToSync.executors._storage._data, contextvars.ContextVar)
    assert {sync.SyncToAsync.thread_sensitive_context.name, sync.SyncToAsync.deadlock_context.name} <= _OF_THE_REQUEST


def test_sqlalchemy():
    sa, orm = needed("sqlalchemy"), needed("sqlalchemy.orm")
    base = orm.declarative_base()

    class Item(base):
        __tablename__ = "item"
        id = sa.Column(sa.Integer, primary_key=True)

    assert base.registry in orm.mapperlib._all_registries()
    assert vars(Item)["_sa_class_manager"].class_ is Item
    assert list(vars(Item())) == ["_sa_instance_state"]
    assert sa.select(Item)._for_update_arg is None
    assert sa.select(Item).with_for_update()._for_update_arg is not None
    base.metadata.create_all(engine := sa.create_engine("sqlite://"))
    with orm.Session(engine) as session:
        session.connection().execute(sa.text("insert into item values (7)"))
        row = session.execute(sa.text("select id, id from item")).one()
        assert (list(row._parent.keys), tuple(row._data)) == (["id", "id"], (7, 7))
        result = session.execute(sa.select(Item), execution_options={"prebuffer_rows": True})
        assert len(session.identity_map) == 1
        session.delete(item := result.scalar_one())
        session.flush()
        assert list(session.get_transaction()._deleted) == [sa.inspect(item)]
    engine.dispose()


def test_uvicorn_records_the_signal_that_ends_it():
    uvicorn = needed("uvicorn")
    server = uvicorn.Server(uvicorn.Config(None, log_config=None))
    server.handle_exit(signal.SIGTERM, None)
    assert server._captured_signals == [signal.SIGTERM]
    assert "shutdown" in uvicorn.Server._serve.__code__.co_names
    assert parameters(uvicorn.Server.shutdown) == ["self", "sockets"]


def test_hypercorn_serves_one_stream():
    assert parameters(needed("hypercorn.trio.tcp_server").TCPServer) == ["app", "config", "context", "state", "stream"]
    assert parameters(needed("hypercorn.trio.worker_context").WorkerContext) == ["max_requests"]


def test_redis_joins_values_up_to_a_cutoff():
    connection = needed("redis").Connection()
    assert isinstance(connection._buffer_cutoff, int)


def test_pydantic_describes_its_models():
    pydantic = needed("pydantic")

    class Page(pydantic.BaseModel, Generic[T]):
        item: T = pydantic.Field(description="one")
        check = pydantic.field_validator("item")(lambda item: item)

    assert vars(Page[int])["__pydantic_generic_metadata__"]["args"] == (int,)
    assert vars(Page)["__pydantic_decorators__"].field_validators["check"].info.fields == ("item",)
    assert ("description", "one") in list(Page.model_fields["item"].__repr_args__())


def test_attrs_caches_a_hash():
    point = needed("attrs").make_class("Point", ["x"], frozen=True, cache_hash=True)(1)
    [name] = derived_attributes(type(point))
    assert hash(point) == vars(point)[name]


def test_dateutil_knows_the_file_of_a_zone():
    assert needed("dateutil.tz").gettz("Europe/Berlin")._filename.endswith("Europe/Berlin")


def test_a_cursor_of_sqlite_holds_its_statement_while_it_has_rows_left():
    with closing(sqlite3.connect(":memory:")) as database:
        cursor = database.execute("SELECT 1 UNION SELECT 2")
        assert [_is_open(cursor) for _ in cursor] == [True, False]


def test_cpython(tmp_path, monkeypatch):
    lock = threading.RLock()
    lock.acquire()
    assert lock._is_owned()
    lock._at_fork_reinit()
    assert not lock._is_owned()

    async def loops():
        return asyncio._get_running_loop() is asyncio.get_running_loop()

    assert (asyncio._get_running_loop(), asyncio.run(loops())) == (None, True)
    assert "_inheriting" in multiprocessing.spawn._main.__code__.co_names
    (tmp_path / "half_imported.py").write_text("was_initializing = __spec__._initializing")
    monkeypatch.syspath_prepend(tmp_path)
    assert needed("half_imported").was_initializing
    del sys.modules["half_imported"]
    assert [name for name in vars(abc.ABC) if not name.startswith("__")] == ["_abc_impl"]
    assert "_wrap_bio" in vars(_ssl._SSLContext)
    assert list(vars(enum.Enum("Label", ["SPAM"]))["_member_map_"]) == ["SPAM"]


def test_a_task_of_trio_tells_whether_it_is_cancelled():
    trio = needed("trio")

    async def main():
        with trio.CancelScope() as scope:
            before = checkpoints._is_cancelled_in_trio()
            scope.cancel()
            return before, checkpoints._is_cancelled_in_trio()

    assert trio.run(main) == (False, True)
