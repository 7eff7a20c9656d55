"""A caller waits for one run of another, in the production set-up and in virtual time."""

import asyncio
import itertools
from contextlib import contextmanager, suppress

import pytest

from crdtcache.testing import Simulation, sleep

WORKERS = [(host, worker) for host in ("node-1", "node-2") for worker in (0, 1)]
WAYS = ["cached", "tagged", "task", "batch", "get_or_set", "loader"]


class Database:
    """Each query takes the next duration and outcome from `script`."""

    def __init__(self):
        self.expect((0.05, "row"))

    def expect(self, *script):
        self.script = itertools.chain(script, itertools.repeat(script[-1]))
        self.queries = 0

    def begin(self):
        self.queries += 1
        return next(self.script)

    def query(self, key):
        seconds, outcome = self.begin()
        sleep(seconds)
        return answer(outcome)

    async def aquery(self, key):
        seconds, outcome = self.begin()
        await asyncio.sleep(seconds)
        return answer(outcome)


def answer(outcome):
    if outcome == "timeout":
        raise TimeoutError
    return object() if outcome == "unstorable" else outcome


class Site:
    def __init__(self, sim, database):
        self.sim = sim
        self.database = database
        self.keys = map(str, itertools.count())

    def begin(self, way, key, workers):
        handler = aread if way == "task" else read
        return [self.sim.request(handler, way, key, at=host, worker=worker) for host, worker in workers]

    def warm_up(self, way, workers, seconds=0.05):
        self.database.expect((seconds, "row"))
        for worker in workers:
            longest_s(self.begin(way, next(self.keys), [worker]))


def read(ways, way, key):
    with suppress(TimeoutError):
        return ways[way](key)


async def aread(ways, way, key):
    with suppress(TimeoutError):
        return await ways[way](key)


def longest_s(calls):
    while any(call.ended is None for call in calls):
        sleep(0.1)
    return max(call.ended - call.began for call in calls)


@contextmanager
def running_site():
    database = Database()

    def service(cache):
        @cache.cached_many(key="batch:{}")
        def rows(keys):
            return dict.fromkeys(keys, database.query(keys))

        orders = itertools.cycle([1, -1])
        return {
            "cached": cache.cached(key="cached:{key}")(database.query),
            "tagged": cache.cached(key="tagged:{key}", tags=["rows"])(database.query),
            "task": cache.cached(key="task:{key}")(database.aquery),
            "batch": lambda key: rows([key, f"{key}+"][:: next(orders)])[key],
            "get_or_set": lambda key: cache.get_or_set(key, lambda: database.query(key)),
            "report": lambda key: cache.get_or_set(key, lambda: database.query("report")),
            "loader": cache.namespace("loader", loader=database.query).__getitem__,
            "invalidate": cache.invalidate_tags,
        }

    with Simulation(service, 2, workers=2, one_copy_per_host="process") as sim:
        yield Site(sim, database)


@pytest.mark.parametrize("outcome", ["timeout", "unstorable"])
def test_workers_do_not_take_turns_at_runs_that_store_nothing(outcome):
    with running_site() as site:
        site.database.expect((2, outcome))
        for way in WAYS:
            assert longest_s(site.begin(way, "rate", WORKERS)) < 4.3, way


def test_the_next_request_of_the_failed_worker_does_not_prolong_the_wait():
    with running_site() as site:
        site.database.expect((2, "timeout"))
        site.sim.request(lambda ways: [read(ways, "cached", "rate") for _ in range(4)], at="node-1", worker=0)
        sleep(0.1)
        assert longest_s(site.begin("cached", "rate", WORKERS[1:])) < 4.1


def test_a_failure_does_not_end_single_flight_for_the_next_callers():
    with running_site() as site:
        site.database.expect((0.5, "timeout"), (0.5, "row"))
        longest_s(site.begin("cached", "rate", WORKERS[:1]))
        longest_s(site.begin("cached", "rate", WORKERS))
        assert site.database.queries == 2


@pytest.mark.parametrize("experienced", [WORKERS[:1], WORKERS[-1:]], ids=["hung one", "one waiter"])
def test_a_quick_query_that_hangs_holds_the_others_for_five_seconds(experienced):
    with running_site() as site:
        for way in WAYS:
            site.warm_up(way, experienced)
            site.database.expect((100, "timeout"), (0.05, "row"))
            site.begin(way, "menu", WORKERS[:1])
            sleep(0.1)
            calls = site.begin(way, "menu", 2 * WORKERS)
            assert 4 < longest_s(calls) < 6.2, way
            assert {call.result for call in calls} == {"row"}


@pytest.mark.parametrize("outcome", ["row", "timeout", "unstorable"])
def test_so_does_one_that_is_too_quick_to_be_announced(outcome):
    with running_site() as site:
        site.warm_up("cached", WORKERS[:1], 0.001)
        site.database.expect((100, "timeout"), (0.001, outcome))
        site.begin("cached", "menu", WORKERS[:1])
        sleep(0.1)
        assert longest_s(site.begin("cached", "menu", 4 * WORKERS[:1])) < 5.1


def test_a_slow_function_runs_once_after_quick_failures_and_beside_quick_functions():
    with running_site() as site:
        site.database.expect((0.05, "timeout"))
        longest_s(site.begin("report", "sales", WORKERS))
        site.warm_up("get_or_set", WORKERS, 0.001)
        site.database.expect((25, "row"))
        assert longest_s(site.begin("report", "sales", 2 * WORKERS)) < 25.5
        assert site.database.queries == 1


@pytest.mark.parametrize("event", ["kill", "invalidation"])
def test_one_worker_takes_an_abandoned_run_over(event):
    with running_site() as site:
        site.database.expect((4, "row"))
        site.begin("tagged", "sales", WORKERS[:1])
        sleep(0.1)
        calls = site.begin("tagged", "sales", WORKERS[1:])
        sleep(0.5)
        if event == "kill":
            site.sim.fault("kill", "node-1", 1, process=0)
        else:
            site.begin("invalidate", "rows", WORKERS[-1:])
        assert longest_s(calls) < 5.5
        assert site.database.queries == 2
