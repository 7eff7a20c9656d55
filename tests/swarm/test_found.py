"""The faults that the swarm has found, each as a staged case."""

import asyncio
import time
from contextlib import contextmanager

import fastapi
import pytest
import trio

from crdtcache import Node
from crdtcache.cache.partition_ttl import PartitionTtl
from crdtcache.contrib._shared.first_use import FirstUse
from crdtcache.contrib.django import CrdtCache
from crdtcache.contrib.responses import cached_response
from crdtcache.contrib.sessions import Sessions
from crdtcache.network.connecting import tcp_sockets
from crdtcache.testing import Simulation, sleep
from tests.swarm import web

pytestmark = pytest.mark.slow


def itself(node):
    return node


@pytest.mark.parametrize("sharing", [False, True, "process"])
def test_a_close_hands_over_a_write_that_went_into_a_dead_link(sharing):
    with Simulation(itself, 2, one_copy_per_host=sharing) as sim:
        sim.fault("cut", "node-1", 7)
        sim.call("set", "order", "paid", at="node-1")
        sleep(5)
        sim.fault("deploy", "node-1", 1)
        sim.settle()
        assert sim.call("get", "order", at="node-2") == "paid"


def test_a_close_in_an_outage_does_not_wait_if_the_peer_has_everything():
    with Simulation(itself, 2) as sim:
        sim.call("set", "order", "paid", at="node-1")
        sleep(3)
        sim.fault("cut", "node-1", 60)
        sleep(5)
        began = sim.now
        sim.call("close", at="node-1")
        assert sim.now - began < 1


def test_a_close_does_not_wait_for_the_goodbye_of_a_host_that_has_just_died():
    with Simulation(itself, 3) as sim:
        sim.call("set", "order", "paid", at="node-1")
        sleep(3)
        sim.fault("power", "node-2", 60)
        began = sim.now
        sim.call("close", at="node-1")
        assert sim.now - began < 1
        assert sim.call("get", "order", at="node-3") == "paid"


@pytest.mark.parametrize("neighbours", [0, 1])
def test_a_close_does_not_wait_for_a_killed_replica_that_has_a_successor(neighbours):
    settings = {"one_copy_per_host": "process", "maxsize": 10, "close_timeout": 25}
    with Simulation(itself, 2 + neighbours, regions=("eu", "us"), **settings) as sim:
        sim.fault("kill", "eu-1", 0.2, process="replica")
        sleep(5)
        sim.call("set_many", dict.fromkeys(range(30), "evicts"), at="us-1")
        sleep(2)
        began = sim.now
        closes = [sim.request("close", at=host) for host in sim.hosts if host.startswith("eu")]
        sleep(30)
        assert max(close.ended for close in closes) - began < 3


def test_a_paused_host_serves_again_at_once_although_its_link_has_ended():
    with Simulation(itself, 2, one_copy_per_host="process") as sim:
        sim.fault("delay", "node-1", 20, by=0.05)
        sim.fault("pause", "node-1", 5)
        for price in range(5):
            sim.call("set", "price", price, at="node-2")
            sleep(0.99)
        began = sim.now
        assert sim.call("fetch", "price", at="node-1") == 4
        assert sim.now - began < 1


def redeem(node):
    return node.add("code", True, ttl="1h", confirm="region")


@pytest.mark.parametrize(("sharing", "pause_s"), [(False, 3), ("process", 3), ("process", 9)])
def test_a_paused_add_does_not_free_a_code_that_was_redeemed_without_it(sharing, pause_s):
    with Simulation(itself, 2, one_copy_per_host=sharing) as sim:
        sim.fault("cut", "node-2", 3)
        winner = sim.request(redeem, at="node-1")
        sleep(0.2)
        sim.request(redeem, at="node-2")
        sleep(0.2)
        sim.fault("pause", "node-2", pause_s)
        sleep(pause_s + 5)
        assert winner.result
        assert not sim.call(redeem, at="node-1")
        assert not sim.call(redeem, at="node-2")


def test_an_add_whose_replica_is_killed_does_not_free_the_code_of_another_region():
    with Simulation(itself, 3, regions=["eu", "us"], one_copy_per_host="process") as sim:
        sim.fault("cut", "eu-2", 3)  # so the election in eu takes long
        winner = sim.request(redeem, at="us-1")
        sleep(0.01)
        sim.request(redeem, at="eu-1")
        sleep(0.5)
        [replica] = [each for each in sim._hosts[0].machine.processes if each.kind == "replica"]
        replica.kill()
        sleep(10)
        assert winner.result
        assert not sim.call(redeem, at="us-1")


def confirm_a_write(node):
    node["seen"] = True
    return node.wait_replicated(to="region", timeout=1, skip_stalled=True).ok


@pytest.mark.parametrize("sharing", [False, True, "process"])
@pytest.mark.parametrize("cut_s", [2, 4, 12])
def test_a_member_that_was_skipped_in_a_partition_is_awaited_after_it(sharing, cut_s):
    with Simulation(itself, 2, workers=2 if sharing else 1, one_copy_per_host=sharing) as sim:
        sim.fault("cut", "node-1", cut_s)
        waits = [sim.request(confirm_a_write, at=host) for host in sim.hosts]
        sleep(cut_s + 5)
        assert [wait.result for wait in waits] == [False, False]
        tries = [sim.request(redeem, at=host) for host in sim.hosts]
        sim.settle()
        assert sorted(each.result for each in tries) == [False, True]
        assert all(sim.call(confirm_a_write, at=host) for host in sim.hosts)


def confirm_everywhere(node, key, value):
    node[key] = value
    began = time.monotonic()
    node.wait_replicated(to="all", timeout=1, skip_stalled=True)
    return time.monotonic() - began


@contextmanager
def beside_a_stalled_worker():
    """A worker of eu-1 keeps an old copy, so its replica holds all acks back. One wait has timed out on that."""
    with Simulation(itself, 2, regions=["eu", "us"], workers=2, one_copy_per_host="process") as sim:
        sim.call(confirm_everywhere, "price", "old", at="us-1")
        assert [sim.call("get", "price", at="eu-1", worker=worker) for worker in (0, 1)] == ["old", "old"]
        sim.fault("stall", "eu-1", 4, process=1)
        assert sim.call(confirm_everywhere, "price", "new", at="us-1") >= 1
        yield sim


def test_a_stalled_worker_does_not_make_writers_skip_the_other_workers_of_its_host():
    with beside_a_stalled_worker() as sim:
        for price in "newer", "newest":
            assert sim.call(confirm_everywhere, "price", price, at="us-1") < 0.2
            assert sim.call("get", "price", at="eu-1", worker=0) == price


def test_a_replica_that_stalls_after_its_worker_costs_one_more_wait():
    with beside_a_stalled_worker() as sim:
        sim.fault("stall", "eu-1", 4, process="replica")
        assert [round(sim.call(confirm_everywhere, "price", price, at="us-1")) for price in range(3)] == [1, 0, 0]


def test_the_simulated_network_bears_a_close_that_overtakes_the_answer_to_a_connect():
    def listen_briefly(_node):
        with tcp_sockets._bind_one("0.0.0.0", 9_000):
            sleep(1.4)

    async def read(ip):
        async with await tcp_sockets._connected(ip, 9_000) as stream:
            return await stream.receive_some()

    with Simulation(itself, 2) as sim:
        sim.fault("delay", "node-1", 1.2, by=1)
        sim.request(listen_briefly, at="node-1")
        assert sim.call(lambda _: trio.run(read, sim._hosts[0].machine.ip), at="node-2") == b""


@pytest.mark.parametrize("way", ["function", "namespace"])
def test_an_untrusted_value_is_not_served_because_a_new_one_arrives_during_the_lookup(way, monkeypatch):
    def role(node):
        if way == "function":
            return node.cached(key="role:ada", partition_ttl=1)(lambda: "admin")()
        return node.namespace("role", partition_ttl=1).get("ada")

    def store(node, value):
        if way == "function":
            node.cached(key="role:ada")(lambda: None).put(value)
        else:
            node["role:ada"] = value

    def role_while_it_changes(node):
        cuts = PartitionTtl._cuts

        def cuts_after_a_write(partition):  # a follower waits for its replica here
            monkeypatch.undo()
            store(node, "guest")
            return cuts(partition)

        monkeypatch.setattr(PartitionTtl, "_cuts", cuts_after_a_write)
        return role(node)

    with Simulation(itself, 2) as sim:
        sim.call(store, "admin", at="node-1")
        assert sim.call(role, at="node-1") == "admin"
        sim.fault("crash", "node-2", 2)
        sim.settle()
        sleep(3)
        assert sim.call(role_while_it_changes, at="node-1") == "guest"


@pytest.mark.parametrize("hosts", [1, 2])
@pytest.mark.parametrize("sharing", [False, "process"])
def test_a_session_in_use_returns_to_memory_after_a_crash_where_key_gc_retains_it(hosts, sharing):
    def write_pages(node, turn):
        node.set_many({f"page:{turn}:{number}": "<html>" * 20 for number in range(40)})

    with Simulation(itself, hosts, one_copy_per_host=sharing, path="cache", maxsize=200) as sim:
        token = sim.call(lambda node: Sessions(node, ttl="1d").log_in("ada", {"cart": "tea" * 30}), at="node-1")
        for turn in range(12):
            sim.call(write_pages, turn, at="node-1")
            assert sim.call(lambda node: Sessions(node, ttl="1d").get(token), at="node-1")
            sleep(1.5)
        sim.fault("crash", "all", 1)
        sim.settle()
        for host in sim.hosts:
            assert sim.call("get", f"session:{token}", at=host)  # it reads no disk


@pytest.mark.parametrize("sharing", [False, "process"])
@pytest.mark.parametrize("timeout_s", [0, 0.3])
def test_a_cancelled_add_frees_its_key_before_its_election_would_have_ended(sharing, timeout_s):
    async def give_up(node):
        task = asyncio.ensure_future(node.aadd("code", True, ttl="1h", confirm="region"))
        await asyncio.wait([task], timeout=timeout_s)
        return task.cancel()

    with Simulation(itself, 3, one_copy_per_host=sharing) as sim:
        sim.fault("pause", "node-3", 5)  # the election would wait two seconds for it
        assert sim.call(give_up, at="node-1")
        sleep(0.2)
        assert sim.call(redeem, at="node-2")


def test_a_replica_that_is_killed_behind_a_cut_takes_back_no_value_that_it_has_replaced_and_forgotten():
    def write_pages(node, turn):
        node.set_many({f"page:{turn}:{number}": "x" * 100 for number in range(150)})

    with Simulation(itself, 2, one_copy_per_host="process", path="cache", max_bytes="160kB") as sim:
        sim.fault("cut", "node-2", 40)
        sim.call("set", "price", "old", at="node-1")
        sim.call("set", "resent", True, at="node-2")
        sleep(3)
        sim.fault("kill", "node-2", 0.2, process="replica")
        sleep(1)
        sim.call("set", "price", "new", at="node-2")
        for turn in range(15):
            sim.call(write_pages, turn, at="node-2")
            sleep(1)
        sim.settle()
        assert sim.call("fetch", "price", at="node-2") != "old"


def wait_for_region(node, timeout=5):
    return node.wait_replicated(to="region", timeout=timeout)


@pytest.mark.parametrize("waits_behind_the_cut", [False, True])
@pytest.mark.parametrize(
    ("host", "replacement", "cart"),
    [
        ("node-2", ("set", "cart", "newest"), "newest"),
        ("node-2", ("delete", "cart"), None),
        ("node-2", ("clear",), None),
        ("node-1", ("clear",), None),
    ],
)
def test_waits_succeed_again_although_a_resent_write_follows_a_lost_one(host, replacement, cart, waits_behind_the_cut):
    with Simulation(itself, 2, one_copy_per_host="process") as sim:
        sim.call("set", "cart", "old", at="node-1")
        sleep(1)
        sim.fault("cut", "node-1", 18 if waits_behind_the_cut else 25)
        sleep(1)
        sim.call("set", "ends with the replica", True, at="node-1")
        sleep(12)
        sim.call("set", "cart", "resent", at="node-1")
        sleep(1)
        sim.call(*replacement, at=host)
        sim.fault("kill", "node-1", 0.2, process="replica")
        if waits_behind_the_cut:  # the successor has no frontier for the worker's former origin yet
            sleep(1)
            assert not sim.call(wait_for_region, 1, at="node-1").ok
        sim.settle()
        assert "may be lost" in sim.call(wait_for_region, at="node-1").why
        assert sim.call(wait_for_region, at="node-1").ok
        assert sim.call("fetch", "cart", at="node-1") == cart
        sim.call("set", "cart", "paid", at="node-1")
        assert sim.call(wait_for_region, at="node-1").ok
        assert sim.call("get", "cart", at="node-2") == "paid"


@pytest.mark.parametrize("sharing", [False, "process"])
def test_a_tag_that_a_slow_load_adds_at_its_end_loses_to_an_invalidation_beyond_a_cut(sharing):
    prices = {"tea": "old"}

    def price(node):
        @node.cached(key="price:tea")
        def load():
            row = prices["tea"]
            sleep(3)
            node.add_tags("row:tea")
            return row

        return load()

    with Simulation(itself, 2, one_copy_per_host=sharing) as sim:
        sim.fault("cut", "node-2", 10)
        sim.request(price, at="node-2")
        sleep(0.5)
        prices["tea"] = "new"
        sim.call("invalidate_tags", "row:tea", at="node-1")
        sim.settle()
        sleep(3)
        assert sim.call(price, at="node-2") == "new"


SESSION = "django.contrib.sessions.cacheabc"


def django_cache(node):
    cache = CrdtCache("", {})
    cache._first_use = FirstUse(node, 1)
    return cache


def crawl(cache):
    cache.node.update({f"page:{number}": "text" for number in range(100)})


@pytest.mark.parametrize(("sharing", "add"), [(False, "add"), (False, "aadd"), ("process", "add")])
def test_a_new_session_of_django_outlasts_a_turnover_during_its_election(sharing, add):
    with Simulation(django_cache, 2, one_copy_per_host=sharing, maxsize=20) as sim:
        sim.fault("cut", "node-2", 5)
        log_in = sim.request(getattr(CrdtCache, add), SESSION, {"user": 7}, at="node-2")
        sleep(0.5)
        sim.call(crawl, at="node-2")
        sleep(2)
        assert log_in.result
        sim.call(crawl, at="node-2")
        assert sim.call("get", SESSION, at="node-2") == {"user": 7}


@pytest.mark.parametrize("get_or_set", ["get_or_set", "aget_or_set"])
def test_django_stores_no_result_whose_invalidation_arrives_while_a_slow_host_catches_up(get_or_set):
    queried = []

    def query():
        queried.append(True)
        sleep(0.2)
        return "old"

    with Simulation(django_cache, 3) as sim:
        sim.fault("delay", "node-3", 30, by=0.05)
        for _ in range(40):  # until the others skip that host
            sim.call("delete", "other", at="node-1")
            sleep(0.2)
        load = sim.request(getattr(CrdtCache, get_or_set), "price", query, at="node-3")
        while not queried:
            sleep(0.005)
        sleep(0.18)
        began = sim.now
        sim.call("delete", "price", at="node-1")
        assert sim.now - began < 0.01
        while load.ended is None:
            assert sim.call("get", "price", at="node-1") is None
            sleep(0.02)
        assert load.result == "old"


def test_a_page_that_finds_an_ignored_credential_among_all_headers_is_not_stored():
    app = fastapi.FastAPI()

    @app.get("/")
    @cached_response(Node(), ttl=60, ignore=["Authorization"])
    async def page(request: fastapi.Request):
        return fastapi.Response(dict(request.scope["headers"])[b"authorization"])

    for user in "ada", "bob":
        assert asyncio.run(web.afetch(app, "/", {"Authorization": user})).text == user
