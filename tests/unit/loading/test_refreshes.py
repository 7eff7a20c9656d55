"""Who refreshes a result and when: stale times, `keep_stale`, `refresh_ahead` and `soft_timeout`."""

import asyncio
import contextvars
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from crdtcache import MISSING, ConfigError, Node
from crdtcache.loading.refresh.background import MOST_RUNS
from crdtcache.process.wait import wait_until
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster
from tests.waiting import aeventually, eventually

LOOPS = pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])


class Source:
    """Its answer is the number of the run. `gate` lets runs end."""

    def __init__(self, cache=None, **options):
        self.clock, self.threads, self.error, self.gate = FakeClock(), [], None, threading.Event()
        self.cache = Node(clock=self.clock) if cache is None else cache
        self.load = self.cache.cached(**{"key": "k:{key}", "ttl": 10, "tags": ["all"], **options})(self.ask)
        self.gate.set()

    def ask(self, key=0):
        self.threads.append(threading.current_thread())
        number = len(self.threads)
        assert self.gate.wait(60)
        if self.error:
            raise self.error
        return number

    def settle(self):
        self.gate.set()
        eventually(self.cache._flights.background.is_idle)


# ---- stale_ttl -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("why", ["stale", "tag", "kept"])
def test_one_node_of_the_cluster_refreshes(why):
    with MemoryCluster(2) as cluster, ThreadPoolExecutor(2) as pool:
        one, two = (Source(node, stale_ttl="1h") for node in cluster)
        one.load()
        one.load._loader.pace.took_s = 1  # others wait only for a slow function
        if why == "stale":
            cluster.advance("11s")
        elif why == "tag":
            one.cache.invalidate_tags("all")
        else:
            one.load.invalidate(keep_stale=True)
        one.gate.clear()
        refresh = pool.submit(one.load)
        eventually(lambda: len(one.threads) == 2)
        cluster.advance()
        other = pool.submit(two.load)
        eventually(lambda: two.cache._flights.find("k:0"))
        one.gate.set()
        assert (refresh.result(), other.result(), two.threads) == (2, 2, [])
        assert cluster.converged()
        assert sorted(two.cache) == ["__tag__:all", "k:0"]


def test_a_refresh_that_is_cancelled_is_no_failure():
    clock, runs = FakeClock(), []

    @Node(clock=clock).cached(ttl=10, stale_ttl="1h")
    async def load(scope=None):
        runs.append(1)
        if len(runs) == 2:
            deadline.cancel()
            await trio.sleep_forever()
        return len(runs)

    async def main():
        await load()
        clock.tick(11)
        with deadline:
            await load()
        assert await load() == 3

    deadline = trio.CancelScope()
    trio.run(main)


@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize(
    "store",
    [
        lambda source: source.load.put(7),
        lambda source: source.cache.writes("k:{key}")(lambda key: 7)(0),
        lambda source: source.cache.writes("k:{key}", ttl=10)(lambda key: 7)(0),
    ],
    ids=["put", "writes", "writes with a ttl"],
)
def test_every_way_of_storing_gives_the_stale_time(store, is_deferred):
    source = Source(stale_ttl=100)
    (source.cache.deferred()(store) if is_deferred else store)(source)
    source.error = TimeoutError()
    source.clock.tick(9)
    assert (source.load(), source.threads) == (7, [])
    source.clock.tick(100)
    assert (source.load(), len(source.threads)) == (7, 1)


def test_a_deferred_block_hides_no_error_of_a_database():
    source = Source(stale_ttl="1h")
    source.load(0), source.load(1)
    source.clock.tick(11)
    with source.cache.deferred():
        source.error = ConnectionError("of a web service")
        assert source.load(0) == 1
        source.error = LookupError()
        source.error.__cause__ = sqlite3.OperationalError()
        with pytest.raises(LookupError):
            source.load(1)


# ---- keep_stale ------------------------------------------------------------------------------------------------------

KEEP = {
    "key": lambda source: source.load.invalidate(keep_stale=True),
    "tag": lambda source: source.cache.invalidate_tags("all", keep_stale=True),
    "decorator": lambda source: source.cache.invalidates("k:0", keep_stale=True)(bool)(),
    "variants": lambda source: source.cache.invalidates(source.load, keep_stale=True)(lambda: None)(),
    "transaction": lambda source: source.cache.deferred()(source.load.invalidate)(keep_stale=True),
}


@pytest.mark.parametrize("keep", KEEP)
def test_a_kept_result_serves_only_while_the_source_fails(keep):
    source = Source()
    source.load()
    KEEP[keep](source)
    assert (source.load.peek(), source.load()) == (MISSING, 2)
    KEEP[keep](source)
    KEEP[keep](source)
    source.error = TimeoutError()
    assert (source.load(), source.load(), len(source.threads)) == (2, 2, 3)
    source.clock.tick(10)
    with pytest.raises(TimeoutError):
        source.load()


@pytest.mark.parametrize("keep", ["key", "tag"])
@pytest.mark.parametrize("remove", [lambda s: s.load.invalidate(), lambda s: s.cache.invalidate_tags("all")])
@pytest.mark.parametrize("order", [1, -1])
def test_a_plain_invalidation_leaves_nothing_to_keep(keep, remove, order):
    source = Source()
    source.load()
    for step in [KEEP[keep], remove][::order]:
        step(source)
    source.error = TimeoutError()
    with pytest.raises(TimeoutError):
        source.load()


@pytest.mark.parametrize("keep", ["key", "tag"])
def test_keep_stale_beats_a_load_that_is_running(keep):
    source = Source()
    source.load()
    source.gate.clear()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(source.load.refresh)
        eventually(lambda: len(source.threads) == 2)
        KEEP[keep](source)
        source.gate.set()
    assert source.load() == 3


def test_callers_wait_for_the_reload_and_get_the_kept_result_if_it_fails():
    source = Source()
    source.load()
    source.load.invalidate(keep_stale=True)
    assert source.cache.inspect("k:0").startswith("'k:0' is not here: it was invalidated")
    source.gate.clear()
    with ThreadPoolExecutor(2) as pool:
        calls = [pool.submit(source.load) for _ in range(2)]
        eventually(lambda: (flight := source.cache._flights.find("k:0")) and flight.wakers)
        source.error = TimeoutError()
        source.gate.set()
    assert ([call.result() for call in calls], len(source.threads)) == ([1, 1], 2)


def test_a_parameter_named_keep_stale_stays_an_argument():
    load = Node().cached(lambda keep_stale: 1)
    load(keep_stale=True)
    assert load.invalidate(keep_stale=True)


# ---- in the background -----------------------------------------------------------------------------------------------


def test_a_hit_late_in_the_ttl_starts_one_refresh_in_another_thread():
    source = Source(refresh_ahead=0.8, background=True)
    source.load()
    source.clock.tick(7.9)
    assert (source.load(), source.cache._flights.background.is_idle()) == (1, True)
    source.clock.tick(0.2)
    source.gate.clear()
    assert [source.load() for _ in range(5)] == [1] * 5
    source.settle()
    assert (source.load(), source.cache.ttl("k:0"), source.load.cache_info()[:2]) == (2, 10, (7, 1))
    assert len(set(source.threads)) == len(source.threads) == 2


@pytest.mark.parametrize("fault", ["raises", "is not stored"])
def test_a_refresh_without_a_result_is_not_repeated_by_each_hit(fault):
    source = Source(refresh_ahead=0.5, background=True, cache_if=lambda number: number == 1)
    source.load()
    source.clock.tick(6)
    source.error = TimeoutError() if fault == "raises" else None
    for _ in range(5):
        assert source.load() == 1
        source.settle()
    assert len(source.threads) == 2


@pytest.mark.thorough
def test_three_nodes_under_steady_calls_never_wait_and_refresh_once():
    with MemoryCluster(3) as cluster:
        cluster.latency("1ms")
        runs = []

        def report():
            runs.append(threading.current_thread())
            wait_until(bool, 0.2)
            return len(runs)

        services = [node.cached(key="report", ttl=20, refresh_ahead=0.8, background=True)(report) for node in cluster]
        services[0]()
        for refresh in range(2, 5):
            cluster.advance("16.1s")
            eventually(lambda refresh=refresh: {service() for service in services} == {refresh})
        assert len(runs) == 4
        assert threading.current_thread() not in runs[1:]
        assert sum(service.cache_info().misses for service in services) == 1


@pytest.mark.parametrize("why", ["expired", "invalidated"])
def test_a_miss_waits_for_the_refresh_of_another_node_unless_that_is_outdated(why):
    with MemoryCluster(2) as cluster, ThreadPoolExecutor(1) as pool:
        one, two = (Source(node, ttl=20, refresh_ahead=0.8, background=True) for node in cluster)
        one.load()
        cluster.advance("19s")
        one.gate.clear()
        one.load()
        eventually(lambda: len(one.threads) == 2)
        cluster.advance("2s")
        if why == "invalidated":
            two.load.invalidate()
        other = pool.submit(two.load)
        wait_until(other.done, 0.5 if why == "expired" else 8)
        was_done = other.done()
        one.settle()
        assert (was_done, other.result(), len(two.threads)) == ((False, 2, 0) if why == "expired" else (True, 1, 1))


def test_a_slow_refresh_goes_on_after_the_soft_timeout():
    source = Source(stale_ttl="1h", soft_timeout="10ms", background=True)
    source.load()
    source.clock.tick(11)
    source.gate.clear()
    assert (source.load(), source.load()) == (1, 1)
    source.settle()
    assert (source.load(), len(source.threads)) == (2, 2)


def test_a_quick_refresh_gives_its_caller_the_result_or_the_error():
    source = Source(stale_ttl="1h", soft_timeout=60, background=True, stale_on=TimeoutError)
    source.load()
    source.clock.tick(11)
    assert source.load() == 2
    source.clock.tick(11)
    source.error = TimeoutError()
    assert source.load() == 2
    source.clock.tick(11)
    source.error = PermissionError()
    with pytest.raises(PermissionError):
        source.load()
    assert source.load.peek() is MISSING


def test_a_refresh_in_the_background_ends_an_outage_of_all_keys():
    source = Source(stale_ttl="1h", soft_timeout=60, background=True)
    first = list(map(source.load, range(4)))
    source.clock.tick(11)
    source.error = TimeoutError()
    assert (list(map(source.load, range(4))), len(source.threads)) == (first, 7)
    source.clock.tick(1)
    source.error = None
    assert list(map(source.load, range(4))) == [8, 9, 10, 11]


def test_a_refresh_has_the_variables_of_its_caller_but_not_its_transaction():
    clock, tenant = FakeClock(), contextvars.ContextVar("tenant")
    cache = Node(clock=clock)
    load = cache.cached(key="k", ttl=10, stale_ttl=60, soft_timeout=60, background=True)(lambda: tenant.get())  # noqa: PLW0108
    tenant.set("first")
    load()
    clock.tick(11)
    tenant.set("second")
    with cache.deferred():
        assert (load(), load.peek()) == ("second", "second")


def test_a_key_that_depends_on_the_thread_is_refreshed_by_its_caller(caplog):
    clock, own, runs = FakeClock(), threading.local(), []
    cache = Node(clock=clock)

    def tenant():
        return getattr(own, "tenant", "public")

    load = cache.cached(key=tenant, ttl=10, stale_ttl=60, soft_timeout=60, background=True)(
        lambda: runs.append(tenant()) or len(runs)
    )
    own.tenant = "acme"
    load()
    clock.tick(11)
    assert (load(), load(), runs) == (1, 2, ["acme"] * 2)
    assert "its key= depends on the thread" in caplog.text


def test_refreshes_are_bounded_and_end_at_close():
    source, keys = Source(refresh_ahead=0.5, background=True), range(MOST_RUNS + 5)
    first = list(map(source.load, keys))
    source.clock.tick(6)
    source.gate.clear()
    assert list(map(source.load, keys)) == first
    eventually(lambda: len(source.threads) == len(keys) + MOST_RUNS)
    source.gate.set()
    source.cache.close(120)
    assert source.cache._flights.background.is_idle()
    assert len(source.threads) == len(keys) + MOST_RUNS
    source.threads.clear()
    source.load(keys[-1])
    source.settle()
    assert set(source.threads) <= {threading.current_thread()}  # a closed follower misses, and its caller loads


@LOOPS
def test_a_coroutine_is_refreshed_in_a_task_that_close_cancels(run):
    clock, runs, ended = FakeClock(), [], []
    cache = Node(clock=clock)

    @cache.cached_many(key="k:{}", ttl=10, refresh_ahead=0.5, background=True)
    async def load(ids):
        runs.append(ids)
        try:
            await aeventually(lambda: len(runs) < 3)
        finally:
            ended.append(ids)
        return dict.fromkeys(ids, len(runs))

    async def main():
        await load([1, 2])
        clock.tick(6)
        assert await load([1, 2]) == {1: 1, 2: 1}
        await aeventually(cache._flights.background.is_idle)
        clock.tick(6)
        assert await load([2]) == {2: 2}
        await aeventually(lambda: len(runs) == 3)
        await cache.aclose(120)
        assert runs == ended == [[1, 2], [1, 2], [2]]

    run(main)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        *(({"refresh_ahead": share}, "a share of the ttl") for share in (0, 1, 80, True, "0.8", float("nan"))),
        ({"refresh_ahead": 0.8, "ttl": None}, "no effect with ttl=None"),
        ({"soft_timeout": 1, "background": True}, "no effect without stale_ttl="),
    ],
)
def test_options_that_cannot_hold_are_refused(options, text):
    with pytest.raises(ConfigError, match=text):
        Source(**options)


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_refresh_stores_no_result_of_arguments_that_the_caller_has_changed(has_begun):
    clock, gate, runs = FakeClock(), threading.Event(), []
    cache = Node(clock=clock)

    @cache.cached(ttl=10, refresh_ahead=0.5, background=True)
    async def orders(query):
        runs.append(None)
        await aeventually(lambda: len(runs) == 1 or gate.is_set())
        return f"orders of {query['user']}"

    async def main():
        query = {"user": "Ada"}
        await orders(query)
        clock.tick(8)
        await orders(query)
        if has_begun:
            await aeventually(lambda: len(runs) == 2)
        query["user"] = "Bob"
        gate.set()
        await aeventually(cache._flights.background.is_idle)
        return await orders({"user": "Ada"})

    assert asyncio.run(main()) == "orders of Ada"


# ---- a stale result serves only during a refresh or an outage --------------------------------------------------------


def counts(cache):
    return cache.stats()["stale_answers"], cache.stats()["failed_renewals"]


@pytest.mark.parametrize(
    "options", [{"cache_if": lambda number: number == 1}, {"ttl": lambda number: 10 * (number == 1)}]
)
def test_after_a_refresh_that_was_rejected_callers_get_the_answer_of_the_source(options):
    source = Source(stale_ttl="1d", refresh_ahead=0.8, background=True, **options)
    source.load()
    source.clock.tick(11)
    assert source.load() == 1
    source.settle()
    assert (source.load(), source.load(), counts(source.cache)) == (3, 4, (1, 1))


@pytest.mark.parametrize(("error", "answer"), [(RuntimeError("outside of a request"), 3), (TimeoutError(), 1)])
def test_after_an_error_the_caller_refreshes_unless_the_source_gave_no_answer(error, answer):
    source = Source(stale_ttl="1d", refresh_ahead=0.8, background=True)
    source.load()
    answers = []
    for source.error in (error, None, None):
        source.clock.tick(11)
        answers.append(source.load())
        source.settle()
    assert (answers, source.load()) == ([1, answer, 3], 4)


@pytest.mark.parametrize("loop", ["asyncio", "trio", "stopped"])
def test_after_a_refresh_whose_loop_has_ended_the_caller_refreshes(loop):
    clock, rates = FakeClock(), [10]
    cache = Node(clock=clock)

    @cache.cached(ttl=10, stale_ttl="1d", refresh_ahead=0.8, background=True)
    async def rate():
        await aeventually(lambda: rates)
        return rates.pop()

    with asyncio.Runner() as runner:
        run = {"asyncio": lambda f: asyncio.run(f()), "trio": trio.run, "stopped": lambda f: runner.run(f())}[loop]
        run(rate)
        clock.tick(11)
        assert run(rate) == 10
        rates.append(12)
        assert (asyncio.run(rate()), counts(cache)) == (12, (1, 1))


def test_refreshes_that_hang_hold_up_no_other_result():
    slow = Source(stale_ttl="1d", refresh_ahead=0.8, background=True)
    other = Source(slow.cache, key="other:{key}", stale_ttl="1d", refresh_ahead=0.8, background=True)
    list(map(slow.load, range(MOST_RUNS + 1)))
    other.load()
    slow.clock.tick(11)
    slow.gate.clear()
    list(map(slow.load, range(MOST_RUNS)))
    assert other.load() == 1
    eventually(lambda: other.load() == 2 and len(slow.threads) == 2 * MOST_RUNS + 1)
    with ThreadPoolExecutor(1) as pool:
        beyond_the_limit = pool.submit(slow.load, MOST_RUNS)
        eventually(lambda: len(slow.threads) == 2 * MOST_RUNS + 2)
        slow.settle()
    assert beyond_the_limit.result() == 2 * MOST_RUNS + 2
