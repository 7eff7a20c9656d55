"""Promises that need a route of one framework (docs/responses.md, cached.md)."""

from time import sleep

import fastapi
import flask

from crdtcache.contrib.responses import cached_response, cached_view
from tests.swarm import apps, web
from tests.swarm.tours.guide import in_each_worker


def _texts(tour, make_app, fetch, visits):
    """The answers to `visits`, which have a URL and headers, and go to both hosts in turn."""
    app = in_each_worker(make_app)

    def text_of(number, visit):
        sleep(0.05)
        worker = tour.there if number % 2 else tour.here
        return worker.task(lambda service: fetch(app.of(service), *visit)).text.strip('"')

    return [text_of(number, visit) for number, visit in enumerate(visits)]


def what_a_dependency_declares_or_returns_separates_pages(tour):
    def make(service):
        app = apps.new_fastapi_app()

        async def note_tenant(request: fastapi.Request, tenant: str = fastapi.Header(alias="X-Shop")):
            request.state.tenant = tenant

        async def find_user(request: fastapi.Request):
            return request.headers["X-Who"]

        @app.get("/declared/{item}", dependencies=[fastapi.Depends(note_tenant)])
        @cached_response(service.node, ttl="1h", vary=["Accept"])
        async def page(request: fastapi.Request, item: str, user: str = fastapi.Depends(find_user)):
            return request.state.tenant + user + item

        return app

    right = ["aaa", "baa", "aba", "aab", "aaa"]
    visits = [(f"/declared/{item}", {"X-Shop": tenant, "X-Who": user}) for tenant, user, item in right]
    tour.expect(_texts(tour, make, web.afetch, visits), right)


def a_route_with_a_side_effect_runs_for_each_request(tour):
    def in_fastapi(service):
        app = apps.new_fastapi_app()

        @app.get("/effect/{kind}")
        @cached_response(service.node, ttl="1h")
        async def page(kind: str, response: fastapi.Response, tasks: fastapi.BackgroundTasks):
            if kind == "cookie":
                response.set_cookie("id", "ada")
                await tour.database.aquery()
            else:
                tasks.add_task(tour.database.aquery)

        return app

    def in_flask(service):
        app = apps.new_flask_app()

        @app.get("/effect/<kind>")
        @cached_view(service.node, ttl="1h")
        def page(kind):
            flask.session[kind] = tour.database.query()
            return ""

        return app

    visits = [("/effect/task",), ("/effect/cookie",)] * 2
    _texts(tour, in_fastapi, web.afetch, visits)
    _texts(tour, in_flask, web.fetch, visits)
    tour.expect(tour.database.queries, 8)


def a_shared_page_is_not_stored_if_a_hook_has_passed_it_the_user(tour):
    def make(service):
        app = apps.new_flask_app()

        @app.before_request
        def find_user():
            flask.g.user = flask.session["user"]

        @app.get("/greeting")
        @cached_view(service.node, ttl="1h", ignore=["session"])
        def page():
            return flask.g.user

        return app

    signer = apps.new_flask_app()
    sign = signer.session_interface.get_signing_serializer(signer).dumps
    users = ["ada", "bob", "eve"]
    visits = [("/greeting", {"Cookie": f"session={sign({'user': user})}"}) for user in users]
    sleep(1)  # no host takes a cookie from its future
    tour.expect(_texts(tour, make, web.fetch, visits), users)


def a_page_that_reads_all_headers_is_shared_across_none(tour):
    def make(service):
        app = apps.new_flask_app()

        @app.get("/headers")
        @cached_view(service.node, ttl="1h")
        def page():
            return dict(flask.request.headers)["Via"]

        return app

    tour.expect(_texts(tour, make, web.fetch, [("/headers", {"Via": each}) for each in "abc"]), list("abc"))
