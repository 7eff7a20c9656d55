"""A shop in FastAPI, Flask or Django whose current user is cached and outdated. It prints what its requests did.

The arguments are the name of the site, and any of "followed" and "middleware". Frameworks are imported late on purpose.
"""

import asyncio
import json
import sys
import tempfile

import sqlalchemy as sa
from sqlalchemy import orm

from crdtcache import Node
from crdtcache.contrib import middleware
from crdtcache.contrib.sqlalchemy import attach, follow_sessions
from tests.system.transactions import shop

METHODS = ["GET", "POST", "PUT", "PATCH", "DELETE"]
cache, folder, statements = Node(), tempfile.TemporaryDirectory(), []
engine = sa.create_engine(f"sqlite:///{folder.name}/shop.db", poolclass=sa.pool.NullPool)
sa.event.listen(sa.engine.Engine, "before_cursor_execute", lambda *arguments: statements.append(arguments[2]))
has_middleware = "middleware" in sys.argv


class Users:
    def __init__(self):
        if "followed" in sys.argv:
            follow_sessions()
        self.load = cache.cached(key="user", ignore=["session"])(
            lambda session: session.execute(shop.query(shop.Account, 1)).scalar_one()
        )

        @cache.cached(key="user", ignore=["session"])
        async def aload(session):
            return (await session.execute(shop.query(shop.Account, 1))).scalar_one()

        self.aload = aload

    def answer(self):
        with orm.Session(engine) as session:
            return shop.describe(attach(session, self.load(session)))

    async def async_answer(self):
        from sqlalchemy.ext import asyncio as aio

        database = aio.create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"), poolclass=sa.pool.NullPool)
        async with aio.AsyncSession(database) as session:
            return shop.describe(attach(session, await self.aload(session)))


def with_fastapi():
    import fastapi
    from fastapi.testclient import TestClient

    app, users = fastapi.FastAPI(), Users()

    @app.middleware("http")
    async def log_in(request, call_next):
        if request.url.path == "/early":
            return fastapi.responses.JSONResponse(users.answer())
        return await call_next(request)

    for path, dependency in {"/early": users.answer, "/sync": users.answer, "/async": users.async_answer}.items():
        app.api_route(path, methods=METHODS)(lambda answer=fastapi.Depends(dependency): answer)  # noqa: B008

    @app.websocket("/socket/async")
    async def chat(socket: fastapi.WebSocket):
        await socket.accept()
        await socket.send_json(await users.async_answer())

    def ask(method, path):
        if method != "message":
            return TestClient(app).request(method, path).json()
        with TestClient(app).websocket_connect(path) as socket:
            return socket.receive_json()

    if has_middleware:
        app.add_middleware(middleware.CrdtCacheASGI, node=cache)
    return users, ["/early", "/sync", "/async"], ask


def with_flask():
    users = Users()
    import flask

    app = flask.Flask("shop")
    app.add_url_rule("/sync", "sync", lambda: json.dumps(users.answer()), methods=METHODS)

    @app.route("/stream", methods=METHODS)
    def stream():
        return flask.Response(flask.stream_with_context(json.dumps(users.answer()) for _ in range(1)))

    if has_middleware:
        app.wsgi_app = middleware.CrdtCacheWSGI(app.wsgi_app, cache)
    return (
        users,
        ["/sync", "/stream"],
        lambda method, path: json.loads(app.test_client().open(path, method=method).text),
    )


def with_django():
    from django.conf import settings

    users = Users()
    listed = ["crdtcache.contrib.django.CrdtCacheMiddleware"] if has_middleware else []
    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=listed)
    from django import http, test, urls

    async def async_view(_request):
        return http.HttpResponse(json.dumps(await users.async_answer()))

    views = dict.fromkeys(["wsgi", "sync"], lambda _: http.HttpResponse(json.dumps(users.answer())))
    globals()["urlpatterns"] = [urls.path(path, view) for path, view in {**views, "async": async_view}.items()]

    def ask(method, path):
        if path == "/wsgi":
            return json.loads(test.Client().generic(method, path).content)
        return json.loads(asyncio.run(test.AsyncClient().generic(method, path)).content)

    return users, ["/wsgi", "/sync", "/async"], ask


def run(script):
    with engine.begin() as connection:
        for statement in script:
            connection.exec_driver_sql(statement)


def main():
    users, paths, ask = globals()[f"with_{sys.argv[1]}"]()
    shop.Base.metadata.create_all(engine)
    run(shop.RESET)
    users.answer()
    run(shop.OUTDATE)
    report = {}
    for path in paths:
        for method in reversed(METHODS):
            statements.clear()
            report[f"{method} {path}"] = [ask(method, path), bool(statements)]
    if sys.argv[1] == "fastapi":
        statements.clear()
        report["message /socket/async"] = [ask("message", "/socket/async"), bool(statements)]
    statements.clear()
    report["job"] = [users.answer(), bool(statements)]
    print(json.dumps(report))


if __name__ == "__main__":
    main()
