"""While sessions fit their share of the cache, no other value ends one before its TTL."""

import pytest

from crdtcache import Node
from crdtcache.contrib.sessions import Sessions
from crdtcache.process import request_scope
from crdtcache.testing import FakeClock, Simulation, sleep

LIMITS = pytest.mark.parametrize("limit", [{"maxsize": 200}, {"max_bytes": 200_000}], ids=str)


class Site:
    def __init__(self, cache):
        self.cache = cache
        self.sessions = Sessions(cache)
        self.pages = 0

    def log_in(self, count, size=10):
        return [self.sessions.log_in(user, {"cart": "c" * size}) for user in range(count)]

    def found(self, tokens):
        return sum(self.sessions.get(token) is not None for token in tokens)

    def crawl(self, count):
        for _ in range(count):
            self.pages += 1
            self.cache.set(f"page:{self.pages}", "p" * 800)

    def complains(self):
        return "sessions exceed their share" in str(self.cache.status())


@LIMITS
@pytest.mark.parametrize("policy", ["lru", "sieve"])
def test_pages_end_no_idle_session_of_a_single_node(limit, policy):
    site = Site(Node(policy=policy, **limit))
    tokens = site.log_in(60)
    site.crawl(2_000)
    assert site.found(tokens) == 60
    assert not site.complains()


@pytest.mark.parametrize(
    "store",
    [
        lambda carts: carts.set("ada", "tea"),
        lambda carts: carts.add("ada", "tea"),
        lambda carts: carts.set_many({"ada": "tea"}),
        lambda carts: carts.setdefault("ada", "tea"),
        lambda carts: carts.get_or_set("ada", lambda: "tea"),
        lambda carts: carts.set("ada", "tea", tags=["shop"]) and carts.touch("ada", "2h"),
        lambda carts: carts.set("ada", "tea") and carts.expire("ada", "1h"),
    ],
)
def test_each_write_of_a_sliding_namespace_is_kept(store):
    site = Site(Node(maxsize=20))
    carts = site.cache.namespace("cart", ttl="30m", sliding=True)
    store(carts)
    site.crawl(200)
    assert carts.get("ada") == "tea"


@LIMITS
def test_a_flood_keeps_pages_and_the_sessions_in_use_and_is_reported(limit):
    site = Site(Node(**limit))
    regulars = site.log_in(20)
    assert site.found(regulars) == 20
    flood = site.log_in(1_000)
    site.crawl(30)
    assert site.cache.get("page:1")
    assert site.found(regulars) == 20
    assert site.found(flood[:500]) == 0
    assert site.found(flood[-20:]) == 20
    assert site.complains()
    assert site.cache.stats()["bytes"] < 1.25 * limit.get("max_bytes", 1e6)


def test_a_session_does_not_make_a_node_without_max_bytes_keep_all_tags_for_ever():
    site = Site(Node(maxsize=20, max_bytes=None))
    tokens = site.log_in(3)
    for number in range(500):
        site.cache.set(number, "page", tags=[f"product:{number}"])
    assert site.cache.stats()["bytes"] < 10_000
    assert site.found(tokens) == 3


def test_an_unstarted_node_forgets_the_evicted_tags_of_expired_sessions():
    clock = FakeClock()
    site = Site(Node(maxsize=20, clock=clock))
    for _ in range(40):
        clock.tick("1h")
        tokens = site.log_in(8)
        site.crawl(20)
    assert site.cache.stats()["ghost_bytes"] < 10_000
    assert site.found(tokens) == 8


def test_the_record_of_a_log_out_lasts_as_long_as_a_session_without_the_tag_of_its_user():
    site = Site(Node(maxsize=20))
    site.cache.namespace("session", ttl="30m", sliding=True).set("token", {"user": 7})
    site.sessions.log_out_everywhere(7)
    site.crawl(200)
    assert site.found(["token"]) == 0


@pytest.mark.slow
@pytest.mark.parametrize(("sharing", "size"), [(False, 10), ("process", 10), ("process", 40_000)])
def test_idle_sessions_survive_pages_a_crash_and_a_deploy(sharing, size):
    with Simulation(Site, 2, regions=["eu", "us"], one_copy_per_host=sharing, maxsize=50) as sim:
        tokens = sim.call(Site.log_in, 20, size, at="eu-1")
        sleep(2)
        for kind, host in [("crash", "eu-1"), ("deploy", "us-1"), ("deploy", "eu-1")]:
            sim.fault(kind, host, 1)
            sim.settle()
            sim.call(Site.crawl, 150, at=host)
        assert sim.call(Site.found, tokens, at="us-1") == 20


@pytest.mark.slow
def test_idle_sessions_return_to_memory_after_a_power_cut_so_that_key_gc_retains_them():
    def crawl():
        for _ in range(30):
            sim.call(Site.crawl, 60)
            sleep(0.5)

    with Simulation(Site, 1, path="cache", max_bytes=200_000) as sim:
        tokens = sim.call(Site.log_in, 20, 600)
        crawl()
        sim.fault("power", "all", 1)
        sim.settle()
        crawl()
        assert sim.call(Site.found, tokens) == 20


def test_cleared_pages_that_wait_for_their_removal_end_no_session():
    cache = Node(max_bytes=2_000_000)
    carts = cache.namespace("cart", ttl="30m", sliding=True)
    carts.set("ada", "tea")
    pages = cache.namespace("page")
    pages.set_many(dict.fromkeys(map(str, range(6_000)), "p" * 100))
    pages.clear()
    carts.set("bob", "c" * 300_000)
    assert carts.get("ada") == "tea"
    assert not Site(cache).complains()


def save_in_the_first_request(site, count):
    for _ in range(count):
        request = request_scope.begin({}, site)
        site.sessions.save(site.sessions.log_in("guest"), {"cart": "tea"})
        request_scope.end(request, site)


def test_a_save_by_the_first_request_is_no_use():
    site = Site(Node(maxsize=100))
    regulars = site.log_in(10)
    assert site.found(regulars) == 10
    save_in_the_first_request(site, 300)
    assert site.found(regulars) == 10
