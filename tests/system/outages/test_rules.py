"""The rules of an outage in the cases that need a second worker, a second host or a special entry."""

import asyncio
from contextvars import Context
from functools import partial

import pytest
import trio

from crdtcache import CounterError, NoAnswer, Node, WouldBlock
from crdtcache.contrib._shared.probe_answer import UNCONFIRMED
from crdtcache.contrib.middleware import CrdtCacheASGI, CrdtCacheWSGI
from crdtcache.followers.protocol.upstream import Upstream
from crdtcache.runtime.views.at_upstream import AtUpstream
from crdtcache.testing import Simulation, sleep
from tests.system.outages.states import HOST, host_for


def request(cache, method, view):
    return CrdtCacheWSGI(lambda *_: [view()], cache)({"REQUEST_METHOD": method, "PATH_INFO": "/"}, ignore)[0]


def ignore(*_):
    pass


def wsgi_get(cache, key):
    return request(cache, "GET", lambda: cache.get(key))


async def asgi_get(cache, key):
    found = []

    async def app(*_):
        found.append(cache.get(key))

    await CrdtCacheASGI(app, cache)({"type": "http", "method": "GET", "path": "/"}, None, None)
    return found[0]


LOADS = {
    "cached": lambda cache, load: cache.cached(key="admin")(load)(),
    "with a tag": lambda cache, load: cache.cached(key="admin", tags=["admins"])(load)(),
    "cached_many": lambda cache, load: cache.cached_many(key="admin:{ids}")(lambda ids: {ids[0]: load()})([1])[1],
    "get_or_set": lambda cache, load: cache.get_or_set("admin", load),
    "loader": lambda cache, load: cache.namespace("admin", loader=lambda _: load())[1],
    "refresh": lambda cache, load: cache.cached(key="admin")(load).refresh() and cache.get("admin", load()),
}


@pytest.mark.parametrize("state", ["killed", "stalled"])
def test_a_worker_without_a_lease_keeps_no_result(state):
    database = {}

    def query():
        return database["admin"]

    def load_row(cache, load, row):
        database["admin"] = row
        return load(cache, query)

    def load_twice(cache):
        return {name: [load_row(cache, load, row) for row in (1, 2)] for name, load in LOADS.items()}

    with host_for(state) as host:
        getattr(host, state)(8)
        sleep(3.5)
        assert host.call(load_twice) == {name: [1, 2] for name in LOADS}


def test_without_a_lease_a_caller_takes_no_result_of_a_run_that_began_before_it():
    database = {"admin": True}

    def is_admin(cache):
        def load():
            row = database["admin"]
            sleep(0.5)
            return row

        return cache.cached(key="admin")(load)()

    with host_for("killed") as host:
        host.killed(5)
        sleep(1.5)
        first = host.sim.request(is_admin, at=HOST, worker=0)
        sleep(0.2)
        database["admin"] = False
        assert (host.call(is_admin), first.result) == (False, True)


@pytest.mark.parametrize("get", [wsgi_get, asgi_get])
def test_a_request_beside_a_stalled_replica_shows_no_value_that_another_host_has_deleted(get):
    with host_for("loading") as host:
        host.call(lambda cache: request(cache, "POST", lambda: cache.set("admin", True)))
        assert host.call(get, "admin") is True
        host.stalled(5)
        host.sim.call(lambda cache: request(cache, "POST", lambda: cache.delete("admin")), at="node-2")
        assert host.call(get, "admin") is None


def test_a_request_beside_a_quiet_replica_keeps_the_cache_of_its_worker():
    loads = []

    def page(cache):
        return request(cache, "GET", cache.cached(key="page")(lambda: loads.append(1) or "text"))

    with host_for("healthy") as host:
        for _ in range(8):
            assert host.call(page) == "text"
            sleep(0.85)
        assert loads == [1]


def test_the_question_of_a_request_stands_in_for_a_keepalive(monkeypatch):
    frames = []
    receive = Upstream.receive

    def count(upstream, *given):
        frames.append(1)
        receive(upstream, *given)

    def serve(cache):
        for _ in range(200):
            wsgi_get(cache, "page")
            sleep(0.04)

    with Simulation(lambda cache: cache, 1, one_copy_per_host="process") as sim:
        sim.call(lambda cache: cache.set("page", "text") and cache.wait_replicated(to="region"))
        monkeypatch.setattr(Upstream, "receive", count)
        sim.call(serve)
        assert 8 <= len(frames) <= 12  # in 8 s; a question beside each keepalive would make 16


@pytest.mark.parametrize("pause_s", [0.04, 0.85, 29.9])
def test_only_the_first_request_beside_a_healthy_replica_has_to_ask_it(monkeypatch, pause_s):
    questions = []
    check_upstream = AtUpstream.check_upstream

    def count(remote, waiters):
        questions.append(1)
        return check_upstream(remote, waiters)

    def serve(cache):
        while not questions:
            wsgi_get(cache, "page")
            sleep(0.04)
        for _ in range(int(5 / pause_s) + 4):
            sleep(pause_s)
            assert wsgi_get(cache, "page") == "text"

    def keepalive_s(cache):
        return max(sleep(0.05) or cache._assembly.roles.connection.keepalive_in() for _ in range(40))

    with Simulation(lambda cache: cache, 1, one_copy_per_host="process") as sim:
        sim.call(lambda cache: cache.set("page", "text") and cache.wait_replicated(to="region"))
        monkeypatch.setattr(AtUpstream, "check_upstream", count)
        sim.call(serve)
        assert questions == [1]
        assert sim.call(keepalive_s) <= 0.7
        sim.call(lambda _: sleep(62))
        assert sim.call(keepalive_s) > 0.9  # an idle worker costs no more than before its first request


def test_a_response_waits_until_the_other_host_shows_its_change():
    with host_for("loading") as host:
        host.call(lambda cache: request(cache, "POST", lambda: cache.set("admin", True)))
        host.stalled(2.5)
        host.call(lambda cache: request(cache, "GET", lambda: cache.delete("admin")))
        assert host.sim.call(wsgi_get, "admin", at="node-2") is None


def test_a_body_is_closed_and_a_stream_is_cut_short_if_no_replica_has_the_change():
    events = []

    class Body(list):
        def close(self):
            events.append("closed")

    def post(cache):
        app = CrdtCacheWSGI(lambda *_: Body([cache.delete("admin")]), cache)
        assert app({"REQUEST_METHOD": "POST", "PATH_INFO": "/"}, ignore) == [UNCONFIRMED.body]

    async def stream(cache):
        async def app(_scope, _receive, send):
            await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"2")]})
            await cache.adelete("admin")
            await send({"type": "http.response.body", "body": b"ok", "more_body": True})
            await send({"type": "http.response.body"})

        async def send(message):
            events.append(message["type"])
            await asyncio.sleep(0)

        with pytest.raises(NoAnswer):
            await CrdtCacheASGI(app, cache)({"type": "http", "method": "POST", "path": "/"}, None, send)

    with host_for("killed") as host:
        host.killed(22)
        host.call(post)
        host.call(stream)
    assert events == ["closed", "http.response.start"]


def test_a_post_whose_increment_has_ended_with_its_replica_is_answered_and_a_wait_tells_of_the_loss():
    def order(cache):
        return is_answered(cache, "POST", lambda: cache.incr("stock")), cache.wait_replicated(to="region").why

    with host_for("killed") as host:
        host.call(lambda cache: cache.incr("stock") and cache.wait_replicated(to="region"))
        host.stalled(0.5)
        posted = host.sim.request(order, at=HOST, worker=0)
        sleep(0.1)
        host.killed(1)
        host.sim.settle()
    assert posted.result[0] is True
    assert "may be lost" in posted.result[1]


def test_after_a_long_outage_a_post_fails_only_if_it_has_done_more_than_count():
    def post(cache):
        views = [
            lambda: cache.incr("calls"),
            lambda: cache.namespace("stock").decr("tea"),
            lambda: (cache.incr("calls"), cache.set("row", 1)),
            lambda: (cache.set("row", 1), cache.incr("calls")),
        ]
        return [is_answered(cache, "POST", view) for view in views]

    with host_for("killed") as host:
        host.killed(23)
        sleep(21)
        assert host.call(post) == [True, True, False, False]


@pytest.mark.parametrize("confirm", [None, "region"])
def test_a_post_that_has_begun_a_counter_before_a_long_outage_is_answered(confirm):
    def order(cache):
        cache.add("calls", 0, ttl=60, counter=True, confirm=confirm)
        cache.incr("calls")
        sleep(1)

    with host_for("killed") as host:
        posted = host.sim.request(lambda cache: is_answered(cache, "POST", lambda: order(cache)), at=HOST, worker=0)
        sleep(0.5)
        host.killed(23)
        sleep(23)
    assert posted.result is True


def test_incr_does_not_replace_a_value_with_tags_that_a_successor_hides():
    def count(cache):
        with pytest.raises((NoAnswer, CounterError)):
            cache.incr("text")

    with host_for("loading") as host:
        host.call(lambda cache: cache.set("text", "old", tags=["texts"]) and cache.wait_replicated(), worker=1)
        sleep(1)
        host.loading(5)
        sleep(0.5)
        host.call(count)
        host.sim.settle()
        assert host.call(lambda cache: cache.fetch("text")) == "old"


def test_a_deleted_value_stays_hidden_however_long_the_successor_loads():
    with host_for("loading") as host:
        host.call(lambda cache: cache.set("admin", True) and cache.wait_replicated())
        sleep(1)
        host.sim.fault("cut", HOST, 20)
        host.sim.call(lambda cache: cache.delete("admin"), at="node-2")
        host.killed(0.1)
        sleep(15)
        assert host.call(lambda cache: cache.get("admin")) is None


def test_pop_returns_a_value_that_only_another_node_has_in_memory():
    def redeem(cache):
        cache.set("token", "Ada")
        assert cache.wait_replicated()
        cache.evict("token")
        return cache.get("token"), cache.pop("token", None), cache.fetch("token")

    with Simulation(lambda cache: cache, 2) as sim:
        assert sim.call(redeem) == (None, "Ada", None)


def test_pop_deletes_an_evicted_value_in_the_loop_that_runs_the_network():
    async def main():
        async with Node(listen="127.0.0.1:0") as first, Node([first.status()["address"]], listen=None) as second:
            assert await second.aready(30)
            second.set("row", 1)
            assert await second.areplicated(timeout=30)
            second.evict("row")
            assert second.pop("row", None) is None
            assert await second.areplicated(timeout=30)
            assert "row" not in first

    trio.run(main)


def is_answered(cache, method, view):
    return request(cache, method, view) != UNCONFIRMED.body


def test_after_a_long_outage_a_get_fails_only_if_it_has_removed_something():
    removals = {
        "delete": lambda cache: cache.delete("admin"),
        "clear": lambda cache: cache.clear(),
        "namespace": lambda cache: cache.namespace("admin").clear(),
        "tag": lambda cache: cache.invalidate_tags("admins"),
        "function": lambda cache: cache.cached(key="admin")(lambda: 1).invalidate(),
        "refresh": lambda cache: cache.cached(key="admin")(lambda: 1).refresh(),  # it deletes the former value
    }
    stores = {
        "set": lambda cache: cache.set("page", 1),
        "set with a tag": lambda cache: cache.set("page", 1, tags=["pages"]),
        **{name: partial(load, load=lambda: 1) for name, load in LOADS.items() if name != "refresh"},
    }

    def failing(cache):
        views = (stores | removals).items()
        return [name for name, view in views if not is_answered(cache, "GET", partial(view, cache))]

    with host_for("killed") as host:
        host.killed(23)
        sleep(21)
        assert host.call(failing) == [*removals]


def test_a_post_that_only_reads_does_not_fail_for_the_write_of_another_request():
    with host_for("killed") as host:
        host.killed(23)
        sleep(21)
        reader = host.sim.request(lambda cache: is_answered(cache, "POST", lambda: sleep(0.5)), at=HOST, worker=0)
        sleep(0.1)
        assert not host.call(lambda cache: is_answered(cache, "POST", lambda: cache.set("row", 1)))
        host.sim.settle()
        assert reader.result is True


def test_a_post_fails_for_the_write_of_a_thread_that_lacks_its_context():
    def post(cache):
        return is_answered(cache, "POST", lambda: Context().run(cache.set, "row", 1))

    with host_for("killed") as host:
        host.killed(23)
        sleep(21)
        assert not host.call(post)


def test_a_replica_in_its_first_bootstrap_pops_no_key_that_has_not_arrived():
    async def main():
        async with Node(listen="127.0.0.1:0") as first:
            first.set("token", "Ada")
            async with Node([first.status()["address"]], listen=None) as second:
                with pytest.raises(NoAnswer, match="this call cannot wait"):
                    second.pop("token", None)
                assert await second.aready(30)
                with pytest.raises(WouldBlock, match="apop"):
                    second.pop("token", None)
                assert await second.apop("token", None) == "Ada"

    trio.run(main)
