"""A large batch stores the tags that it has inherited once, and they work as if each result had them."""

import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from crdtcache import MISSING, Node
from crdtcache.cache.reading import Reader
from crdtcache.testing import FakeClock
from tests.memory import MemoryCluster
from tests.waiting import eventually

IDS = range(40)


class Site:
    """The card of each user also shows the first user of the call."""

    def __init__(self, cache=None, inner=(), **options):
        self.clock, self.names, self.runs, self.during = FakeClock(), {}, 0, bool
        self.cache = Node(clock=self.clock) if cache is None else cache
        self.users = self.cache.cached_many(**{"key": "user:{}", "ttl": "30d", "tags": ["user:{}"], **dict(inner)})(
            self.query
        )
        self.cards = self.cache.cached_many(**{"key": "card:{}", "ttl": "1d", **options})(self.render)

    def query(self, ids):
        return {each: self.names.get(each, "a") for each in ids}

    def render(self, ids):
        users = self.users(ids)
        self.runs += 1
        self.during()
        return {each: name + users[ids[0]] for each, name in users.items()}

    def rename(self, name="b", **options):
        self.names[0] = name
        self.cache.invalidate_tags("user:0", **options)


def test_the_bytes_grow_with_the_ids_and_not_with_the_invalidations():
    small, large = Site(), Site()
    small.cards(IDS)
    large.cards(range(160))
    before = small.cache.stats()["bytes"], len(small.cache)
    assert large.cache.stats()["bytes"] < 4.5 * before[0]
    small.rename()
    small.cards(IDS)
    assert len(small.cache) == before[1]


@pytest.mark.parametrize("ttl", ["1d", None, lambda card: "1d"])
def test_results_are_hits_until_any_of_the_tags_is_invalidated(ttl):
    site = Site(ttl=ttl)
    site.cards(IDS)
    site.clock.tick("23h")
    assert (site.cards(IDS)[7], site.cards([7]), site.cards.peek(7)) == ("aa", {7: "aa"}, "aa")
    assert (site.runs, site.cards.cache_info()[:2]) == (1, (41, 40))
    site.rename()
    assert (site.cards.peek(7), site.cache.get("card:7"), site.cards(IDS)[7]) == (MISSING, None, "ab")


@pytest.mark.parametrize("is_warm", [False, True])
def test_a_page_inherits_them(is_warm):
    site = Site()
    page = site.cache.cached(key="page")(lambda: site.cards(IDS)[7])
    site.cards(IDS if is_warm else [])
    assert page() == site.cache["page"] == "aa"
    site.rename()
    assert page() == "ab"


REMOVALS = {
    "invalidate": lambda site: site.cards.invalidate(7),
    "keep_stale": lambda site: site.cards.invalidate(7, keep_stale=True),
    "cache_clear": lambda site: site.cards.cache_clear(),
    "delete_many": lambda site: site.cache.delete_many(["card:7"]),
    "pop": lambda site: site.cache.pop("card:7", None),
    "iteration": lambda site: site.cache.delete_many([key for key in site.cache if key.startswith("card:")]),
    "if present": lambda site: "card:7" in site.cache and site.cache.delete("card:7"),
    "clear": lambda site: site.cache.clear(),
    "namespace": lambda site: site.cache.namespace("card").clear(),
    "writes": lambda site: site.cache.writes("card:7")(str)(),
    "list lost": lambda site: site.cache.namespace("__marks__").clear(),
}


@pytest.mark.parametrize("removal", REMOVALS)
def test_each_removal_reaches_a_result(removal):
    site = Site()
    site.cards(IDS)
    REMOVALS[removal](site)
    assert (site.cards([7]), site.runs) == ({7: "aa"}, 2)


def test_only_keep_stale_keeps_the_results_for_an_outage():
    site = Site(stale_on=ZeroDivisionError)
    site.cards(IDS)
    site.during = lambda: 1 / 0
    site.rename(keep_stale=True)
    assert site.cards(IDS)[7] == "aa"
    site.rename()
    with pytest.raises(ZeroDivisionError):
        site.cards(IDS)


@pytest.mark.parametrize(("change", "expected"), [(bool, ("aa", 1)), (Site.rename, ("ab", 2))])
def test_a_second_caller_shares_the_run_unless_it_comes_after_an_invalidation(change, expected):
    site, gate = Site(), threading.Event()
    site.during = lambda: gate.wait(60)
    with ThreadPoolExecutor(2) as pool:
        pool.submit(site.cards, IDS)
        eventually(lambda: site.runs)
        change(site)
        second = pool.submit(site.cards, IDS)
        eventually(lambda: site.cache._flights.find("card:0").wakers)
        gate.set()
    assert (second.result()[7], site.runs) == expected


def test_a_transaction_reads_past_results_whose_tag_it_has_invalidated():
    site = Site()
    with site.cache.deferred():
        site.rename("a")
        contextvars.Context().run(site.cards, IDS)
        site.names[0] = "b"
        assert site.cards(IDS)[7] == "ab"


@pytest.mark.parametrize("options", [{"source_lag": 5}, {"inner": {"source_lag": 5}}])
def test_results_expire_with_a_lag(options):
    site = Site(**options)
    site.rename()
    for seconds, runs in ((0, 1), (4, 1), (2, 2), (100, 2)):
        site.clock.tick(seconds)
        site.cards(IDS)
        assert site.runs == runs


@pytest.mark.parametrize(("regional", "runs"), [(True, 1), (False, 2)])
def test_only_a_regional_batch_stores_regional_parts(regional, runs):
    site = Site(Node(region="eu"), inner={"regional": True}, regional=regional)
    assert (site.cards(IDS) == site.cards(IDS), site.runs) == (True, runs)


def test_another_node_has_hits_and_sees_the_invalidation():
    with MemoryCluster(2) as cluster:
        here, there = map(Site, cluster)
        here.cards(IDS)
        for runs in (0, 1):
            cluster.advance("1s")
            assert (there.cards(IDS)[7], there.runs) == ("aa", runs)
            here.rename()


@pytest.mark.parametrize("tags", [[], ["card:{}"]])
def test_results_are_ordinary_entries(tags):
    site = Site(tags=tags)
    cache = site.cache
    site.cards(IDS)
    assert (cache["card:7"], cache.add("card:7", 0), cache.pop("card:8")) == ("aa", False, "aa")
    assert not any(key.startswith("__marks__") for key in cache)
    del cache["card:9"]
    assert cache.touch("card:7", "9d")
    site.clock.tick("8d")
    assert (cache["card:7"], "card:7" in list(cache)) == ("aa", True)
    site.rename()
    assert ("card:7" in cache, "card:7" in list(cache), cache.add("card:7", 0)) == (False, False, True)


@pytest.mark.parametrize("change", [bool, lambda site: site.cache.invalidate_tags("user:99")])
def test_a_batch_does_not_check_the_list_for_each_id(monkeypatch, change):
    site, checks, accepts = Site(), [], Reader.accepts
    site.cards(range(100))
    change(site)
    monkeypatch.setattr(Reader, "accepts", lambda *arguments: checks.append(1) or accepts(*arguments))
    site.cards(range(100))
    assert len(site.cache.get_many([f"card:{each}" for each in range(100)])) == 100
    assert 100 <= len(checks) < 3_000  # a check for each id would make 30,000


def test_get_many_of_a_namespace_checks_the_list_once(monkeypatch):
    site, checked, accepts = Site(), [], Reader.accepts
    site.cards(IDS)
    monkeypatch.setattr(Reader, "accepts", lambda *tag_version: checked.append(tag_version) or accepts(*tag_version))
    assert len(site.cache.namespace("card").get_many(map(str, IDS))) == len(IDS)
    assert len(checked) <= 4 * len(IDS)
