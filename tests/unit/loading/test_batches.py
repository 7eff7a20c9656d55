"""`cached_many`: one call for the missing ids, whose results are ordinary entries."""

import asyncio
import inspect
import threading
from concurrent.futures import ThreadPoolExecutor
from uuid import UUID

import pytest
import trio

from crdtcache import MISSING, ConfigError, Node
from crdtcache.process.wait import wait_until
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster
from tests.waiting import eventually


class Users:
    def __init__(self, cache=None, **options):
        self.clock, self.queries, self.during = FakeClock(), [], bool
        self.cache = Node(clock=self.clock) if cache is None else cache
        self.load = self.cache.cached_many(**{"key": "user:{}", "ttl": 60, **options})(self.query)

    def query(self, ids):
        self.queries.append(ids)
        self.during()
        return {int(each): f"user {each}" for each in ids if int(each) >= 0}


def test_a_page_makes_one_query_when_cold_and_none_when_warm():
    users, page = Users(), range(100)
    assert users.load(page) == users.load(page) == {each: f"user {each}" for each in page}
    assert list(users.load(iter([101, 5, 100, 5]))) == [101, 5, 100]
    assert users.load([]) == {}
    assert users.queries == [list(page), [101, 100]]
    assert users.load.cache_info()[:2] == (101, 102)


def test_the_results_are_shared_with_a_cached_function_and_its_writers():
    users = Users(tags=["name:{}"])
    one = users.cache.cached(key="user:{user_id}", ttl=60, tags=["name:{user_id}"])(lambda user_id: "alone")
    one(1)
    assert (users.load([1, 2, 3, 4, 5, 6]), one(2))[1] == "user 2"
    users.cache.invalidate_tags("name:2")
    users.cache.invalidates(users.load)(lambda ids: None)([3])
    assert (users.load.invalidate(4), users.load.invalidate([4, 5]), users.load.key(6)) == (True, True, "user:6")
    users.load.put("put", 6)
    assert users.load(range(1, 7)) == {1: "alone", 2: "user 2", 3: "user 3", 4: "user 4", 5: "user 5", 6: "put"}
    assert users.load.refresh([6]) == {6: "user 6"}
    assert users.queries == [[2, 3, 4, 5, 6], [2, 3, 4, 5], [6]]


def test_an_id_without_a_result_is_kept_for_the_negative_ttl():
    users = Users(negative_ttl=5)
    assert users.load([-1, 1]) == users.load([-1, 1]) == {1: "user 1"}
    users.clock.tick(6)
    users.load([-1, 1])
    assert users.queries == [[-1, 1], [-1]]


def test_an_id_that_comes_back_as_a_number_is_not_stored_as_missing():
    users = Users()
    assert users.load(["7", 7]) == {"7": "user 7", 7: "user 7"}
    assert users.load(["8"]) == {"8": "user 8"}
    assert (users.queries, users.cache["user:8"]) == ([["7"], ["8"]], "user 8")


def test_an_invalidation_during_the_load_wins_for_its_key():
    users = Users(tags=["name:{}"])
    users.during = lambda: (users.load.invalidate(1), users.cache.invalidate_tags("name:2"))
    assert len(users.load([1, 2, 3])) == 3
    assert [users.load.peek(each) for each in (1, 2, 3)] == [MISSING, MISSING, "user 3"]


@pytest.mark.parametrize("fails", [False, True])
def test_a_caller_loads_its_own_ids_and_waits_for_those_of_another(fails):
    users, go_on = Users(), threading.Event()

    def during():
        if users.queries[-1] == [1, 2]:
            assert go_on.wait(60)
            if fails:
                raise LookupError

    users.during = during
    with ThreadPoolExecutor(2) as pool:
        first = pool.submit(users.load, [1, 2])
        eventually(lambda: users.queries)
        second = pool.submit(users.load, [2, 3])
        eventually(lambda: users.cache._flights.find("user:2").wakers)
        go_on.set()
    assert users.queries == [[1, 2], [3]]
    if fails:
        assert type(first.exception()) is type(second.exception()) is LookupError
    else:
        assert second.result() == {2: "user 2", 3: "user 3"}


def test_four_nodes_load_no_id_twice():
    with MemoryCluster(4) as cluster, ThreadPoolExecutor(4) as pool:
        cluster.latency("1ms")
        services = [Users(node) for node in cluster]
        for service in services:
            service.during = lambda: wait_until(bool, 0.05)
        for first in range(0, 300, 100):  # from the second page on, the nodes know how long the function takes
            pages = [range(first + 10 * number, first + 10 * number + 40) for number in range(4)]
            found = pool.map(lambda service, page: service.load(page), services, pages)
            assert list(map(list, found)) == list(map(list, pages))
    loaded = [each for service in services for query in service.queries for each in query]
    assert len(loaded) == len(set(loaded)) == 210


def test_stale_results_serve_only_if_no_id_is_missing():
    users = Users(stale_ttl="1h", stale_on=ZeroDivisionError)
    users.load([1, 2])
    users.clock.tick(61)
    users.during = lambda: 1 / 0
    with pytest.raises(ZeroDivisionError):
        users.load([1, 3])
    assert users.load([1, 2]) == {1: "user 1", 2: "user 2"}
    assert users.queries == [[1, 2], [1, 3], [2]]


def test_a_transaction_that_has_written_stores_nothing():
    users = Users()
    users.load([1, 2])
    with users.cache.deferred():
        users.load.invalidate(1)
        users.load([1, 2, 3])
    assert (users.queries[1:], sorted(users.cache)) == ([[1, 3]], ["user:2"])
    assert (users.cache.stats()["unstored_in_transaction"], users.cache.stats()["unstored"]) == (2, 0)


@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())], ids=["trio", "asyncio"])
def test_an_async_method_with_more_parameters(run):
    cache = Node()

    class Names:
        @cache.cached_many(key="name:{language}:{:03d}", ignore=["self", "session"])
        async def load(self, session, language, ids):
            session.append(ids)
            return dict.fromkeys(ids, language)

    async def main():
        names, session = Names(), []
        assert await names.load(session, "de", [1, 2]) == {1: "de", 2: "de"}
        assert names.load.invalidate(None, "de", 1)
        assert await names.load(session, ids=[1, 2], language="de") == {1: "de", 2: "de"}
        assert await names.load.refresh(session, "en", [2]) == {2: "en"}
        assert session == [[1, 2], [1], [2]]

    run(main)
    assert inspect.iscoroutinefunction(Names.load)
    assert sorted(cache) == ["name:de:001", "name:de:002", "name:en:002"]


def test_mistakes_are_named():
    cache = Node()
    with pytest.raises(ConfigError, match="where the id goes"):
        cache.cached_many(key="users")(lambda ids: {})
    with pytest.raises(ConfigError, match="takes a list of ids"):
        cache.cached_many(key="user:{}")(lambda *ids: {})
    for ids in (7, "78"):
        with pytest.raises(TypeError, match="a list of ids is needed"):
            Users().load(ids)
    with pytest.raises(TypeError, match="has returned a list; cached_many needs a mapping"):
        cache.cached_many(key="user:{}")(lambda ids: ids)([1])
    assert (list(cache), cache._flights.keys()) == ([], [])


def test_a_function_that_invalidates_gets_the_ids_of_an_iterator():
    cache = Node()

    @cache.cached_many(key="user:{}")
    def load(ids):
        return dict.fromkeys(ids, "Ada")

    @cache.invalidates(load)
    def delete(ids):
        return list(ids)

    load([1, 2, 3, 4])
    assert (delete(map(int, "12")), delete(ids=iter([3]))) == ([1, 2], [3])
    assert list(cache) == ["user:4"]


ROW = UUID("0b5e7c1a-93d4-4f6e-8a21-c7d90e4fab35")


@pytest.mark.parametrize(
    ("asked", "returned", "named"),
    [
        (str(ROW).upper(), ROW, str(ROW).upper()),
        (ROW.hex, str(ROW), ROW.hex),
        ("Café ", "cafe", "cafe"),
        ("007", 7, 7),
        ("former name", "name", "name"),
    ],
)
def test_a_row_under_another_spelling_is_returned_and_not_stored_as_missing(asked, returned, named):
    load = Node().cached_many(key="row:{}")(lambda ids: {returned: "row"})
    assert load([asked, "none"]) == load([asked]) == {named: "row"}
    assert load.peek(asked) is MISSING


def test_of_two_spellings_in_one_call_neither_is_stored_as_missing():
    load = Node().cached_many(key="row:{}")(lambda ids: {"tea": 3})
    assert load(["TEA", "tea", "rum"]) == load(["TEA"]) == {"tea": 3}
    assert load.peek("rum") is None


def test_further_rows_are_no_spellings():
    load = Node().cached_many(key="row:{}")(lambda ids: {"tea": 3, "gin": 4, "ale": 5})
    assert (load(["tea", "rum"]), load.peek("rum")) == ({"tea": 3}, None)
