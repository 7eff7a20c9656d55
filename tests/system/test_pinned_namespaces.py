"""Pinned namespaces and their mirrors in real clusters: through floods, joins, restarts, cuts and failovers."""

import os
import secrets
from contextlib import ExitStack

import pytest
import trio

from crdtcache import NoAnswer, Node, StateError
from crdtcache.node import assembly_of
from crdtcache.testing import LocalCluster
from crdtcache.timeouts import TIMEOUTS
from tests.waiting import LIMIT_S, eventually

pytestmark = pytest.mark.slow

ROUTES = {f"/{number}": {"host": f"10.0.0.{number}"} for number in range(200)}
DO_NOT_FIT = "pinned entries do not fit"


@pytest.fixture
def start(monkeypatch):
    """Starts a ready node beside some peers, and closes it after the test."""
    # On a busy machine, a replica or a disk may take more than a second to answer. That would be a miss.
    monkeypatch.setattr(TIMEOUTS, "upstream_ns", 8 * 10**9)
    monkeypatch.setattr(TIMEOUTS, "evicted_value_s", 8.0)
    with ExitStack() as nodes:

        def start(*peers, **settings):
            addresses = [peer.status()["address"] for peer in peers] or None
            node = Node(addresses, **{"listen": "127.0.0.1:0", "control": False, "close_timeout": 1, **settings})
            assert nodes.enter_context(node).wait_ready(LIMIT_S)
            return node

        yield start


def routes_of(node):
    return node.namespace("route", pin=True)


def flood(node, count):
    node.set_many((f"shadow:{secrets.token_hex(6)}", "x" * 100) for _ in range(count))


def in_memory(node, routes=ROUTES):
    return len(node.get_many(f"route:{path}" for path in routes))


def says(node, text):
    return any(text in line for line in node.status()["conditions"])


@pytest.mark.long
def test_with_default_limits_3_000_routes_stay_whole_beside_200_000_other_values(start, tmp_path):
    routes = {f"/{number}": {"host": f"10.0.{number // 256}.{number % 256}"} for number in range(3_000)}
    first = start(path=tmp_path)
    second = start(first)
    with routes_of(start(second, follow=True, listen=None)).mirror() as table:
        routes_of(first).update(routes)
        flood(first, 200_000)
        assert first.wait_replicated(to="all", timeout=120)
        assert second.stats()["evicted"] >= 100_000
        eventually(lambda: table == routes)
    for node in first, second, start(second):
        assert in_memory(node, routes) == 3_000
        assert dict(routes_of(node)) == routes
    first.close()
    restarted = start(path=tmp_path)
    assert in_memory(restarted, routes) == 3_000


def test_each_side_of_a_cut_goes_on_and_the_mirrors_agree_after_the_heal():
    with LocalCluster(2, maxsize=1_000) as cluster:
        here, there = map(routes_of, cluster)
        here.update(ROUTES)
        with here.mirror() as table_here, there.mirror() as table_there:
            eventually(lambda: table_there == ROUTES)
            cluster.cut(cluster[0])
            here["/here"] = 1
            del there["/0"]
            there[7] = "x" * 300_000
            for node in cluster:
                flood(node, 2_000)
            eventually(lambda: "/here" in table_here and "/0" not in table_there)
            eventually(lambda: not any(peer.connected for peer in cluster[0].peers))
            assert table_here == dict(here.items()) == {**ROUTES, "/here": 1}
            cluster.heal()
            expected = {**ROUTES, "/here": 1, 7: "x" * 300_000}
            del expected["/0"]
            eventually(lambda: table_here == table_there == expected)
            assert dict(here.items()) == dict(there.items()) == expected


def test_a_heal_with_too_many_pins_is_reported_and_leaves_listings_whole_and_locks_possible():
    with LocalCluster(2, maxsize=200) as cluster:
        cluster.cut(cluster[0])
        items = [*ROUTES.items()]
        routes_of(cluster[0]).update(items[:100])
        routes_of(cluster[1]).update(items[100:])
        with routes_of(cluster[0]).mirror() as table:
            cluster.heal()
            eventually(lambda: table == ROUTES)
            flood(cluster[0], 10)
            eventually(lambda: says(cluster[0], DO_NOT_FIT))
            assert set(routes_of(cluster[0])) == set(ROUTES)
            with cluster[0].lock("deploy", timeout=LIMIT_S) as held:
                assert held.owned()
            assert table == ROUTES


@pytest.mark.parametrize("follows", [False, True], ids=["replica", "its follower"])
def test_a_smaller_replica_fetches_what_does_not_fit_and_raises_without_a_source(start, follows):
    large = start()
    routes_of(large).update(ROUTES)
    small = start(large, maxsize=100)
    routes = routes_of(start(small, follow=True, listen=None, follower_max_bytes=5_000) if follows else small)
    assert says(small, DO_NOT_FIT)
    assert len(routes) == 200
    assert dict(routes.items()) == dict(routes) == ROUTES
    with routes.mirror() as table:
        assert table == ROUTES
    large.close()
    assert len(routes) == 200
    for read in lambda: dict(routes.items()), lambda: dict(routes), routes.mirror().__enter__:
        with pytest.raises(NoAnswer, match="no disk or other node"):
            read()


@pytest.mark.parametrize("follows", [False, True], ids=["replica", "its follower"])
def test_a_lost_write_from_before_the_declaration_raises(start, follows):
    first = start(maxsize=100)
    stranger = start(first, maxsize=100)
    stranger["route:/stray"] = "up"
    routes = routes_of(start(first, follow=True, listen=None) if follows else first)
    routes["/pinned"] = "up"
    assert stranger.wait_replicated(to="all", timeout=LIMIT_S)
    assert first.evict("route:/stray")
    assert stranger.evict("route:/stray")
    for _ in range(2):  # the second time, the value is known to be lost
        for read in lambda: dict(routes.items()), lambda: dict(routes), routes.mirror().__enter__:
            with pytest.raises(NoAnswer, match="write or delete the key"):
                read()
        assert sorted(routes) == ["/pinned", "/stray"]
    routes.delete("/stray")
    with routes.mirror() as table:
        assert table == dict(routes) == {"/pinned": "up"}


def test_a_mirror_raises_for_a_key_whose_value_nobody_sends_until_it_comes(start):
    writer = start()
    small = start(writer, maxsize=100)
    with routes_of(writer).mirror() as complete:
        routes_of(writer).update(ROUTES)
        assert writer.wait_replicated(to="all", timeout=LIMIT_S)
        eventually(lambda: complete == ROUTES)
    writer.close()
    late = start(listen="127.0.0.1:0")
    with routes_of(late).mirror() as table:
        start(late, small, maxsize=100)

        def gaps():
            found = []
            for path in ROUTES:
                try:
                    if table.get(path) is None:
                        return None
                except NoAnswer:
                    found.append(path)
            return found

        assert eventually(gaps)
        with pytest.raises(NoAnswer):
            len(table)
        writer.start()
        eventually(lambda: gaps() == [])
        assert table == ROUTES


def test_a_restart_with_less_memory_is_not_silently_short(start, tmp_path):
    with start(path=tmp_path) as node:
        routes_of(node).update(ROUTES)
    node.close()
    small = start(path=tmp_path, maxsize=100)
    assert says(small, DO_NOT_FIT)
    assert dict(routes_of(small).items()) == ROUTES
    small.close()
    large = start(path=tmp_path)
    eventually(lambda: in_memory(large) == 200)


def test_a_listing_and_a_mirror_wait_for_the_join(start):
    first = start()
    routes_of(first).update(ROUTES)
    flood(first, 5_000)

    def joiner():
        return Node([first.status()["address"]], listen="127.0.0.1:0", control=False)

    with joiner() as node:
        assert dict(routes_of(node).items()) == ROUTES

    async def main():
        async with joiner() as node, routes_of(node).mirror() as table:
            assert table == ROUTES
            routes_of(first)["/new"] = 1
            with trio.fail_after(LIMIT_S):
                assert (await anext(table.changes()), table["/new"]) == ({"/new"}, 1)

    trio.run(main)


def test_a_closed_node_neither_lists_nor_loses_an_entry(start):
    node = start(start())
    routes = routes_of(node)
    routes["/shop"] = 1
    node.close()
    for call in lambda: list(routes), lambda: routes.set("/shop", 2), lambda: routes.update({"/shop": 2}):
        with pytest.raises(StateError):
            call()
    assert node.start().wait_ready(LIMIT_S)
    assert dict(routes) == {"/shop": 1}


def test_the_mirror_of_a_follower_catches_up_after_it_has_changed_its_upstream(start):
    first = start()
    routes_of(first).update(ROUTES)
    second = start(first)
    follower = start(first, follow=True, listen=None, follower_max_bytes=20_000)
    eventually(lambda: len(follower.peers) == 2)
    with routes_of(follower).mirror() as table:
        changes = table.changes()
        with assembly_of(follower).state.lock:  # so it misses the events of these changes
            first.close(0.5)
            del routes_of(second)["/0"]
            routes_of(second).update({"/1": "changed", "/new": 1})
        eventually(lambda: table == dict(routes_of(second)))
        assert next(changes) == {"/0", "/1", "/new"}


@pytest.mark.parametrize("kind", [True, "process"])
def test_workers_of_one_host_have_mirrors(start, kind):
    settings = {"one_copy_per_host": kind, "zone": secrets.token_hex(8), "listen": None, "maxsize": 1_000}
    first = start(**settings)
    second = start(**settings)
    routes_of(first).update(ROUTES)
    assert first.wait_replicated(to="region", timeout=LIMIT_S)
    with routes_of(second).mirror() as table:
        assert table == ROUTES
        flood(first, 2_000)
        routes_of(first)["/first"] = 1
        routes_of(second).delete("/0")
        eventually(lambda: "/first" in table and "/0" not in table)
        assert table == dict(routes_of(second).items())


@pytest.mark.quick
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_cannot_read_the_mirror_of_its_parent():
    routes = routes_of(Node())
    routes["/shop"] = 1
    with routes.mirror() as table:
        if not (pid := os.fork()):
            try:
                with pytest.raises(StateError, match="fork"):
                    table.get("/shop")
                with routes.mirror() as own:
                    os._exit(int(own != {"/shop": 1}))
            finally:
                os._exit(2)
        assert os.waitpid(pid, 0)[1] == 0
        assert table == {"/shop": 1}


def test_a_replica_that_has_joined_lists_also_while_it_catches_up_after_a_pause(start, monkeypatch):
    node = start(start())
    routes_of(node).update(ROUTES)
    monkeypatch.setattr(assembly_of(node).state.cluster.tracker, "is_paused", lambda: True)
    assert dict(routes_of(node).items()) == ROUTES
