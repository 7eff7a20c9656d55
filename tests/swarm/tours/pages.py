"""Cached pages of Flask and FastAPI (docs/responses.md)."""

import inspect
from time import sleep

import fastapi
import flask

from crdtcache.contrib.responses import cached_response, cached_view
from tests.swarm import apps, web
from tests.swarm.tours.guide import SPREAD_S, in_each_worker, node


class Page:
    """A cached route. `render(service, request)` gives its text, and the handler `before` runs ahead of it."""

    def __init__(self, tour, render, *, before=lambda _: None, **options):
        self._tour = tour
        self._render = render
        self._before = before
        self._options = {"ttl": "1h", **options}
        self._app = in_each_worker(self._in_fastapi if tour.is_async else self._in_flask)
        self.status = 200
        self.headers = {}

    def on(self, worker, headers=None, query="", method="GET"):
        fetch = web.afetch if self._tour.is_async else web.fetch
        url = f"/{self._tour.key}?{query}"
        response = worker.task(lambda service: fetch(self._app.of(service), url, headers or {}, method))
        sleep(0.05)  # the page reaches the other host
        return response

    def _in_flask(self, service):
        app = apps.new_flask_app()

        @app.before_request
        def before():
            if user := flask.request.headers.get("X-Session-Of"):
                flask.session["user"] = user
            self._before(service)

        @app.route(f"/{self._tour.key}", methods=["GET", "POST"])
        @cached_view(service.node, **self._options)
        def page():
            return str(self._render(service, flask.request)), self.status, self.headers

        return app

    def _in_fastapi(self, service):
        app = apps.new_fastapi_app()

        async def before():
            await _awaited(self._before(service))

        @app.api_route(f"/{self._tour.key}", methods=["GET", "POST"], dependencies=[fastapi.Depends(before)])
        @cached_response(service.node, **self._options)
        async def page(request: fastapi.Request):
            return fastapi.Response(str(await _awaited(self._render(service, request))), self.status, self.headers)

        return app


async def _awaited(result):
    return await result if inspect.isawaitable(result) else result


def _showing_the_row(tour, **options):
    return Page(tour, lambda *_: tour.database.row, **options)


def _expect_own_pages(tour, page, visitors):
    """Each of the `visitors` has headers and a query, and gets only the page that was rendered for them."""
    for number, visitor in enumerate(visitors):
        tour.database.row = number
        tour.expect(page.on(tour.here, *visitor).text, str(number))
    for number, visitor in tour.random.sample(list(enumerate(visitors)), 3):
        tour.expect(page.on(tour.there, *visitor).text, str(number))


def _two_users_by(*names):
    return [({name: f"id={user}"}, "") for name in names for user in ("ada", "bob")]


def each_visitor_gets_their_own_page(tour):
    visitors = _two_users_by("Cookie", "Authorization", "Accept-Language", "X-Shop")
    visitors += [({"Cookie": f"_ga=1; session={user}; _fbp=2"}, "") for user in ("ada", "bob")]
    visitors += [({}, ""), ({}, "q=1"), ({}, "q=2"), ({}, "q=1&q=2"), ({"Host": "other"}, "")]
    _expect_own_pages(tour, _showing_the_row(tour), visitors)


def credentials_count_despite_vary_and_patterns(tour):
    page = _showing_the_row(tour, vary=["Accept-Language"], ignore=["auth*", "cook*", "sess*"])
    visitors = _two_users_by("Cookie", "Authorization", "X-API-Key", "X-Forwarded-User", "Accept-Language")
    visitors += [({"Cookie": f"session={user}"}, "") for user in ("ada", "bob")]
    if not tour.is_async:
        visitors += _two_users_by("X-Session-Of")
    _expect_own_pages(tour, page, [*visitors, ({"Host": "other"}, ""), ({}, "")])
    tour.expect(page.on(tour.there, {"User-Agent": "other"}).is_hit)


def a_page_is_not_shared_across_an_input_that_it_has_read(tour):
    def render(_, request):
        if is_raw and tour.is_async:
            return dict(request.scope["headers"])[name.lower().encode()].decode()
        return request.environ[f"HTTP_{name.upper().replace('-', '_')}"] if is_raw else request.headers[name]

    for name in "X-Forwarded-For", "X-Request-ID", "Authorization":
        is_raw = tour.random.random() < 0.5
        page = Page(tour, render, ignore=["Authorization"])
        for number, worker in enumerate([tour.here, tour.here, tour.there]):
            tour.expect(page.on(worker, {name: f"192.0.2.{number}"}, name).text, f"192.0.2.{number}")


def a_page_hits_despite_tracers_and_proxies(tour):
    page = _showing_the_row(tour, ignore=["utm_*"])
    for number, worker in enumerate([tour.here, tour.there]):
        headers = dict.fromkeys(["traceparent", "X-Request-ID", "X-Forwarded-For"], str(number))
        response = page.on(worker, {**headers, "Cookie": f"_ga={number}"}, f"utm_source={number}")
        tour.expect((response.is_hit, response.headers["cache-control"]), (bool(number), "private, no-cache"))


def a_browser_gets_304_until_the_page_changes(tour):
    page = _showing_the_row(tour, ttl=1)
    known = {"If-None-Match": page.on(tour.here).headers["etag"]}
    tour.database.row = "new"
    tour.expect(page.on(tour.there, known).status, 304)
    sleep(1.2)
    tour.expect(page.on(tour.there, known).text, "new")


def a_private_or_failed_page_is_not_stored(tour):
    page = _showing_the_row(tour, vary=["Accept"])
    cases = [("GET", 200, {"Cache-Control": each}) for each in ("private", "no-cache", "no-store", "s-maxage=0")]
    cases += [("GET", 200, {"Set-Cookie": "id=ada"}), ("GET", 200, {"Vary": "X-Shop"})]
    cases += [("GET", 404, {}), ("GET", 302, {}), ("GET", 503, {}), ("POST", 200, {})]
    for number, (method, page.status, page.headers) in enumerate(cases):
        for tour.database.row in "old", "new":
            tour.expect(page.on(tour.here, {}, f"case={number}", method).text, tour.database.row)


def a_page_ends_with_each_result_that_it_shows(tour):
    price = tour.cached(ttl=2, tags=[tour.key])
    page = Page(tour, lambda service, _: price(1)(service), stale_ttl="1h")
    page.on(tour.here)
    changes = price.invalidate(1), price.refresh(1), price.cache_clear(), node.invalidate_tags(tour.key)
    for number, change in enumerate(changes):
        # A page is not stored if its worker first hears of the last change while it renders.
        tour.expect(page.on(tour.there).is_hit or (number > 0 and page.on(tour.there).is_hit))
        tour.database.row = number
        tour.here.post(change)
        if tour.random.random() < 0.5:  # so that the page is made from a hit
            tour.there.get(price(1))
        tour.expect(page.on(tour.there).text, str(number))
    tour.database.row = "new"
    sleep(2.3)
    tour.expect(page.on(tour.here).text, "new")


def a_page_ends_with_a_result_that_a_hook_has_read(tour):
    user = tour.cached()
    page = _showing_the_row(tour, before=user(1))
    page.on(tour.here)
    tour.database.row = "new"
    tour.expect(page.on(tour.there).text, "old")
    tour.here.post(user.invalidate(1))
    tour.expect(page.on(tour.there).text, "new")


def a_page_ends_with_each_row_of_a_batch(tour):
    rows = tour.cached_many()
    page = Page(tour, lambda service, _: rows([1, 2])(service))
    page.on(tour.here)
    tour.database.row = "new"
    for item, right in (2, {1: "old", 2: "new"}), (1, {1: "new", 2: "new"}):
        tour.here.post(rows.invalidate(item))
        tour.expect(page.on(tour.there).text, str(right))


def a_page_of_an_unstored_result_is_not_stored(tour):
    price = tour.cached(cache_if=lambda _: False)
    page = Page(tour, lambda service, _: price(1)(service))
    for tour.database.row in "old", "new":
        tour.expect(page.on(tour.here).text, tour.database.row)


def the_tags_of_a_page_count_from_the_start_of_its_request(tour):
    rows = []

    def read_slowly(_):
        rows.append(tour.database.row)
        return tour.database.aquery() if tour.is_async else tour.database.query()

    tour.database.takes = 0.5
    page = Page(tour, lambda *_: rows[-1], before=read_slowly, tags=[tour.key])
    running = tour.meanwhile(page.on, tour.here)
    sleep(SPREAD_S)
    tour.database.row = "new"
    tour.there.post(node.invalidate_tags(tour.key))
    running.result()
    tour.expect(page.on(tour.there).text, "new")


def a_page_is_not_shared_across_a_cookie_that_it_reads_or_names(tour):
    page = Page(tour, lambda _, request: request.cookies["_ga"])
    for number, worker in enumerate([tour.here, tour.here, tour.there]):
        tour.expect(page.on(worker, {"Cookie": f"_ga={number}"}).text, str(number))
    visitors = [({"Cookie": f"_fbp={number}"}, "named") for number in range(2)] + _two_users_by("X-Real-IP")
    _expect_own_pages(tour, _showing_the_row(tour, vary=["_fbp", "X-Real-IP"], version=2), visitors)


def a_page_for_all_users_is_not_stored_if_it_reads_the_user(tour):
    def greet(_, request):
        return request.headers["Authorization"] if tour.is_async else flask.session["user"]

    ignore = ["Cookie", "Authorization", "X-Session-Of"]
    personal = Page(tour, greet, ignore=ignore)
    common = _showing_the_row(tour, ignore=ignore)
    for worker, user in (tour.here, "ada"), (tour.there, "bob"):
        tour.expect(personal.on(worker, {"Authorization": user, "X-Session-Of": user}).text, user)
        tour.expect(common.on(worker, {"Authorization": user, "Cookie": f"id={user}"}, "common").is_hit, user == "bob")


def a_hit_has_the_headers_of_its_page_and_version(tour):
    page = _showing_the_row(tour)
    page.headers = {"X-Shop": "tea", "Cache-Control": "max-age=5", "ETag": '"own"'}
    page.on(tour.here)
    tour.database.row = "new"
    sleep(2)
    hit = page.on(tour.there, {"If-None-Match": '"other"'})
    tour.expect((hit.text, hit.headers["age"]), ("old", "2"))
    tour.expect({name: hit.headers[name.lower()] for name in page.headers}, page.headers)
    tour.expect(page.on(tour.there, method="POST").text, "new")
    tour.expect(_showing_the_row(tour, version=2).on(tour.there).text, "new")


def a_page_ends_when_its_result_turns_stale_or_changes_meanwhile(tour):
    price = tour.cached(ttl=1, stale_ttl="1h", background=False)
    page = Page(tour, lambda service, _: price(1)(service))
    for row, right in ("old", "old"), (ConnectionError(), "old"), ("new", "new"):
        tour.database.row = row
        tour.expect(page.on(tour.here).text, right)
        sleep(1.4)
    page = Page(tour, lambda service, _: tour.node.get_or_set(tour.key, tour.query)(service), version=2)
    tour.database.takes = 0.5
    running = tour.meanwhile(page.on, tour.here)
    sleep(SPREAD_S)
    for tour.database.row in "newer", "newest":
        tour.there.post(node.delete(tour.key))
        running.result()
        tour.expect(page.on(tour.there).text, tour.database.row)
