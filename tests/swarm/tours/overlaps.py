"""Two calls overlap, and the cache must end up with what the database has (docs/cached.md, responses.md).

A change alone leaves a gap where the result was, which is easy to notice. Here the gap is filled again before the
slower call ends, or that call ends before the news of the change can reach its host.
"""

import asyncio
from functools import partial
from itertools import product
from time import sleep

from tests.swarm import web
from tests.swarm.tours import regions
from tests.swarm.tours.guide import SPREAD_S, in_each_worker, node
from tests.swarm.tours.needs import after
from tests.swarm.tours.pages import Page

_WORK_S = 0.6
_LOG_IN_S = 3  # a new tag loses to any clear of the last second
_SAVE_S = 0.08  # a slow save stores nothing
_RECHECKED_S = 1.3  # a second after a save, its key is checked again


def _writer(tour, save):
    return in_each_worker(lambda service: service.node.writes(f"{tour.key}:{{item}}", ttl="1h")(save))


# ---- a page or a result is built from a result that is replaced meanwhile -----------------------------------------


def _by_a_refresh(tour, price):
    tour.there.post(price.refresh(1))


def _by_a_save(tour, price):
    tour.there.post(_writer(tour, tour.database.query)(1))


def _by_an_invalidation(tour, price):
    tour.there.post(price.invalidate(1))
    tour.there.post(price(1))


def _by_a_tag(tour, price):
    tour.there.post(node.invalidate_tags(tour.key))
    tour.there.post(price(1))


def _by_a_clear(tour, price):
    tour.there.post(price.cache_clear())
    tour.there.post(price(1))


def _and_then_work(tour, handler):
    """A handler that returns the result of `handler` only after a while."""

    def work(service):
        result = handler(service)
        sleep(_WORK_S)
        return result

    async def awork(service):
        result = await handler(service)
        await asyncio.sleep(_WORK_S)
        return result

    return awork if tour.is_async else work


def _in_a_view(tour, price):
    render = _and_then_work(tour, price(1))
    page = Page(tour, lambda service, _: render(service))
    return lambda worker: page.on(worker).text


def _in_a_hook(tour, price):
    rows = []
    read = _and_then_work(tour, price(1))

    async def ahook(service):
        rows.append(await read(service))

    page = Page(tour, lambda *_: rows[-1], before=ahook if tour.is_async else lambda each: rows.append(read(each)))
    return lambda worker: page.on(worker).text


def _in_a_batch(tour, price):
    render = _and_then_work(tour, tour.cached_many(tags=[tour.key])([1, 2]))
    page = Page(tour, lambda service, _: render(service))
    return lambda worker: page.on(worker).text.split("'")[1]


def _in_a_function(tour, price):
    outer = tour.built_from(_and_then_work(tour, price(1)))
    return lambda worker: worker.get(outer)


def _replaced_meanwhile(build, change, tour):
    price = tour.cached(tags=[tour.key])
    show = build(tour, price)
    if tour.random.random() < 0.5:  # so that it is built from a hit
        tour.there.post(price(1))
    running = tour.meanwhile(show, tour.here)
    sleep(SPREAD_S)
    tour.database.row = "new"
    change(tour, price)
    running.result()
    tour.expect((build.__name__, change.__name__, show(tour.there)), (build.__name__, change.__name__, "new"))


def nothing_keeps_a_result_that_was_replaced_while_it_was_built(tour):
    changes = _by_a_refresh, _by_a_save, _by_an_invalidation, _by_a_tag, _by_a_clear
    cases = [*product([_in_a_view, _in_a_hook], changes), (_in_a_batch, _by_a_tag), (_in_a_function, _by_a_tag)]
    tour.side_by_side(*(partial(_replaced_meanwhile, *case) for case in cases))


# ---- a save commits last, although it has begun first -------------------------------------------------------------


def _save(tour, price):
    return _writer(tour, lambda item: tour.database.row)(1)


def _invalidate_and_load(tour, price):
    return lambda service: (price.invalidate(1)(service), price(1)(service))


def _refresh(tour, price):
    return price.refresh(1)


def _overtaken(rival, lead_s, tour):
    """The `rival` comes `lead_s` before the commit. Its news needs 40 ms to reach the region of the saving worker."""

    def save(item):
        sleep(_SAVE_S)
        tour.database.row = "last"
        return "last"

    tour.query = tour.database.query
    price = tour.cached()
    other = tour.worker_on("us-1")
    other.post(price(1))
    sleep(SPREAD_S)
    saving = tour.meanwhile(tour.here.task, _writer(tour, save)(1))
    sleep(_SAVE_S - lead_s)
    tour.database.row = "earlier"
    other.task(rival(tour, price))
    saving.result()
    sleep(_RECHECKED_S)
    for worker in tour.here, other:
        tour.expect((rival.__name__, lead_s, worker.task(price(1))), (rival.__name__, lead_s, "last"))


@after(regions.a_lock_outlasts_that_of_another_region)
def the_save_that_commits_last_is_not_hidden_by_a_call_that_overlaps_it(tour):
    cases = product([_save, _invalidate_and_load, _refresh], [0.02, 0.06])
    tour.side_by_side(*(partial(_overtaken, *case) for case in cases))


# ---- a session is stored after its miss ---------------------------------------------------------------------------


@after(regions.a_lock_outlasts_that_of_another_region)
def a_log_in_after_a_miss_outlasts_an_earlier_clear(tour):
    """A fill would count as made at its miss, so a clear from beyond a partition would end it at the heal."""
    key = f"session:{tour.key}"

    def log_in(service):
        sessions = service.flask_cache().cache
        sessions.get(key)
        sleep(_LOG_IN_S)
        sessions.set(key, {"user": 42}, 3600)

    def in_a_request(service):
        web.serve(service.apps.flask, "POST", partial(log_in, service))

    abroad = tour.worker_on("us-1")
    tour.fault("cut", "us", _LOG_IN_S + 1)
    logging_in = tour.meanwhile(tour.here.task, in_a_request)
    sleep(SPREAD_S)
    abroad.task(node.clear())
    logging_in.result()
    tour.recover()
    for worker in tour.here, abroad:
        tour.expect(worker.task(lambda service: service.flask_cache().cache.get(key)), {"user": 42})
