"""Runs of a cached function that fail, are cancelled or leave their caller (docs/cached.md)."""

import asyncio
from contextlib import suppress
from contextvars import ContextVar
from time import sleep

from tests.swarm.tours.guide import SPREAD_S, in_each_worker, node

_TENANT = ContextVar("tenant", default="nobody")


def a_background_refresh_has_the_context_and_the_tags_of_its_caller(tour):
    def make(service):
        cached = service.node.cached(ttl=1, stale_ttl="1h", key=tour.key, background=True, tags=[tour.key])
        return cached(lambda: (_TENANT.get(), tour.database.row))

    def read(service):
        _TENANT.set("ada")
        return rows.of(service)()

    rows = in_each_worker(make)
    tour.here.task(read)
    tour.database.row = "new"
    for seconds, row in (1.3, "old"), (SPREAD_S, "new"):
        sleep(seconds)
        tour.expect(tour.there.task(read), ("ada", row))
    tour.here.post(node.invalidate_tags(tour.key))
    tour.expect(tour.there.get(node.get(tour.key)), None)


def nobody_waits_for_a_run_that_has_failed_or_was_cancelled(tour):
    async def query(item):
        row = await tour.database.aquery()
        if row == "broken":
            raise LookupError(item)
        return row

    def giving_up(seconds):
        async def call(service):
            with suppress(LookupError, asyncio.TimeoutError):
                await asyncio.wait_for(price.of(service)(seconds), seconds)

        return call

    price = in_each_worker(lambda service: service.node.cached(ttl="1h", key=f"{tour.key}:{{item}}")(query))
    tour.database.takes = 1.5
    for seconds, waiter in (1, tour.random.choice([tour.here, tour.there])), (5, tour.there):
        tour.database.row = "broken"
        first = tour.meanwhile(tour.here.task, giving_up(seconds))
        sleep(SPREAD_S)
        tour.database.row = "new"
        with tour.takes(most=3.3):
            tour.expect(waiter.task(price(seconds)), "new")
        first.result()


def three_failed_keys_spare_the_source_for_all(tour):
    rate = tour.cached(ttl=1, stale_ttl="1h", background=False)
    for tour.database.row in "old", ConnectionError():
        tour.expect([tour.here.get(rate(item)) for item in range(5)], ["old"] * 5)
        sleep(1.3)
    tour.expect(tour.database.queries, 5 + 3)
    tour.database.row = "new"
    sleep(4)
    tour.expect([tour.here.get(rate(item)) for item in range(5)], ["new"] * 5)


def batches_that_overlap_load_each_id_once(tour):
    rows = tour.cached_many()
    tour.database.takes = 0.5
    first = tour.meanwhile(tour.here.get, rows([1, 2]))
    sleep(SPREAD_S)
    tour.database.row = "new"
    tour.expect(tour.random.choice([tour.here, tour.there]).get(rows([2, 3])), {2: "old", 3: "new"})
    first.result()


def a_kept_stale_result_is_a_miss_and_ends_with_its_tag(tour):
    rate = tour.cached(tags=[tour.key])
    tour.here.post(rate(1))
    tour.here.post(rate.invalidate(1, keep_stale=True))
    tour.expect(tour.there.get(node.get(f"{tour.key}:1")), None)
    tour.database.row = ConnectionError()
    tour.expect(tour.there.get(rate(1)), "old")
    tour.here.post(node.invalidate_tags(tour.key))
    tour.here.post(node.invalidate_tags(tour.key, keep_stale=True))
    with tour.raises(ConnectionError):
        tour.there.get(rate(1))


def a_written_result_outlives_no_tag_that_its_function_adds(tour):
    def make(service):
        def report(item):
            service.node.add_tags(tour.key)
            return tour.database.row

        return service.node.cached(ttl="1h", key=f"{tour.key}:{{item}}")(report)

    report = in_each_worker(make)
    save = in_each_worker(lambda service: service.node.writes(f"{tour.key}:{{item}}", ttl="1h")(lambda item: "saved"))
    for item in 1, 2:  # before and after its first run
        tour.here.post(save(item))
        tour.here.post(node.invalidate_tags(tour.key))
        tour.expect(tour.there.task(report(item)), "old")
